import { sql } from "drizzle-orm";
import { fromDrizzle, PgBoss } from "pg-boss";
import { openApp, writeBatch, writeEffect } from "../dist/contenders/app.js";

const QUEUE = "bench";
const DRAIN = {
  batchSize: 100,
  localConcurrency: 2,
  burstWhenBatchFull: true,
  pollingIntervalSeconds: 0.5,
};

/** @param {import("../contender.js").ContenderOptions} options */
export const open = (options) => openApp(options, library);

/**
 * The key is the job's id. A pg-boss worker fetches over a pool of its own.
 *
 * @param {import("../contenders/app.js").App} app
 * @returns {import("../contenders/app.js").Library}
 */
function library({ db, pool, url, settings }) {
  // With its default of one job every two seconds, pg-boss would fall behind.
  const notify = settings.isUntuned === true;
  let boss;
  const startBoss = (options) => {
    boss = new PgBoss({ connectionString: url, idleTimeoutMillis: 0, schedule: false, ...options });
    boss.on("error", (error) => process.stderr.write(`pg-boss: ${error.message}\n`));
    return boss.start();
  };
  const complete = ({ name, id, data }) =>
    db.transaction(async (tx) => {
      await writeEffect(tx, data.n);
      const { affected } = await boss.complete(name, id, null, { db: fromDrizzle(tx, sql) });
      if (affected !== 1) tx.rollback();
    });
  // A `transactional` worker would write through pg-boss's own driver instead of the app's.
  const runBatches = async (run) => {
    for (;;) {
      const jobs = await boss.fetch(QUEUE, { batchSize: DRAIN.batchSize });
      if (jobs.length === 0) return;
      const ids = jobs.map((job) => job.id);
      const numbers = jobs.map((job) => job.data.n);
      await run(numbers, () =>
        db.transaction(async (tx) => {
          await writeBatch(tx, numbers);
          const { affected } = await boss.complete(QUEUE, ids, null, { db: fromDrizzle(tx, sql) });
          if (affected !== ids.length) tx.rollback();
        }),
      );
    }
  };
  return {
    async install() {
      await startBoss({ supervise: false });
      await boss.createQueue(QUEUE, { notify });
    },
    enqueue(tx, { n, key, nameIndex }) {
      const options = { id: key, priority: nameIndex % 3, db: fromDrizzle(tx, sql) };
      return boss.send(QUEUE, { n }, options);
    },
    enqueueMany: (jobs) =>
      boss.insert(
        QUEUE,
        jobs.map(({ n, key }) => ({ id: key, data: { n } })),
      ),
    stop: () => boss?.stop({ graceful: false }),
    createDrain(run) {
      const shared = { executeSql: (text, values) => pool.query(text, values) };
      let isStarted = false;
      return async () => {
        if (!isStarted) {
          // The instance that installed the tables has timers, whose queries would be counted.
          await boss?.stop({ graceful: false });
          // A cache refresh or a heartbeat could fall into another library's call, and would keep
          // the pool's connection open.
          await startBoss({
            db: shared,
            supervise: false,
            migrate: false,
            registerInstance: false,
            queueCacheIntervalSeconds: 3_600,
          });
          isStarted = true;
        }
        for (;;) {
          const jobs = await boss.fetch(QUEUE, { batchSize: DRAIN.batchSize });
          if (jobs.length === 0) return;
          await Promise.all(jobs.map((job) => run([job.data.n], () => complete(job))));
        }
      };
    },
    async start(run) {
      await startBoss({ useListenNotify: notify });
      if (settings.batch) {
        for (let loop = 0; loop < DRAIN.localConcurrency; loop += 1) void runBatches(run);
        return;
      }
      const separately = async (jobs) => {
        await Promise.all(jobs.map((job) => run([job.data.n], () => complete(job))));
      };
      await boss.work(QUEUE, notify ? { batchSize: DRAIN.batchSize } : DRAIN, separately);
    },
  };
}
