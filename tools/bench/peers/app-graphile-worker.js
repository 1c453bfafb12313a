import { sql } from "drizzle-orm";
import { Logger, makeWorkerUtils, runMigrations, runOnce, run as runWorker } from "graphile-worker";
import { openApp, seen, writeEffect } from "../dist/contenders/app.js";

const logger = new Logger(() => () => {});

/** @param {import("../contender.js").ContenderOptions} options */
export const open = (options) => openApp(options, library);

/**
 * graphile-worker cannot complete a job in the app's transaction, so the app records the keys of
 * finished jobs.
 *
 * @param {import("../contenders/app.js").App} app
 * @returns {import("../contenders/app.js").Library}
 */
function library({ db, pool: pgPool, names, concurrency, settings }) {
  const report = (error) => process.stderr.write(`graphile-worker: ${error.message}\n`);
  pgPool.on("error", report);
  pgPool.on("connect", (client) => client.on("error", report));
  const inTransaction = ({ n, key }) =>
    db.transaction(async (tx) => {
      const result = await tx.insert(seen).values({ key }).onConflictDoNothing();
      // node-postgres and postgres.js name the number of rows differently.
      if ((result.rowCount ?? result.count) === 1) await writeEffect(tx, n);
    });
  const inOneStatement = ({ n, key }) =>
    db.execute(sql`
      with first as (insert into seen values (${key}) on conflict do nothing returning 1)
      insert into effects select ${n}::int from first`);
  const write = settings.isOneStatement ? inOneStatement : inTransaction;
  return {
    install: () => runMigrations({ pgPool, logger }),
    enqueue: (tx, { n, key, nameIndex }) =>
      tx.execute(sql`
        select id from graphile_worker.add_job(${names[nameIndex]}, ${JSON.stringify({ n, key })}::json,
          job_key => ${key}, job_key_mode => 'unsafe_dedupe', priority => ${nameIndex % 3}::int)`),
    async enqueueMany(jobs) {
      const utils = await makeWorkerUtils({ pgPool, logger });
      await utils.addJobs(
        jobs.map(({ n, key }) => ({ identifier: names[0], payload: { n, key }, jobKey: key })),
      );
      await utils.release();
    },
    createDrain(run) {
      const taskList = { [names[0]]: (payload) => run([payload.n], () => write(payload)) };
      const options = { pgPool, logger, noHandleSignals: true, taskList };
      // Each of its workers sends a claim, so more workers than jobs would inflate its cost.
      return (jobs) => runOnce({ ...options, concurrency: jobs > 1 ? concurrency : 1 });
    },
    start(run) {
      const task = (payload) => run([payload.n], () => write(payload));
      const tuning = {
        concurrentJobs: concurrency,
        // In a fleet, a long local queue would keep jobs from the other workers.
        localQueue: { size: settings.queues === undefined ? 500 : concurrency + 1 },
        completeJobBatchDelay: 50,
        failJobBatchDelay: 50,
      };
      const worker = { logger, ...(!settings.isUntuned && tuning) };
      const taskList = Object.fromEntries(names.map((name) => [name, task]));
      return runWorker({ pgPool, noHandleSignals: true, taskList, preset: { worker } });
    },
  };
}
