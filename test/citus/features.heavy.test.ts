/** Runs the main features on real Citus, in both layouts and on each driver. */
import { type SQL, sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { tableNames } from "../../src/db/table-names.js";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import {
  CITUS_PROGRAMS,
  type CitusCluster,
  type CitusServer,
  PASSWORD,
  startCitusCluster,
} from "../../tools/citus/cluster.js";
import { installQueue } from "../../tools/citus/layouts.js";
import { type AppDatabase, DRIVERS } from "../support/drivers.js";
import { createEventSpy } from "../support/events.js";
import { queryRows } from "../support/roles.js";
import { createAppTables, insertWrite, LAYOUTS, runDoctor } from "./app.js";

const payload = z.string();
const jobs = {
  plain: defineJob({ payload }),
  keyed: defineJob({ payload, idempotencyKey: (item) => item }),
  ordered: defineJob({ payload, orderingKey: () => "one" }),
  limited: defineJob({ payload, queue: "limited" }),
  debounced: defineJob({
    payload,
    debounce: { key: () => "one", delay: { milliseconds: 1 }, maxDelay: { seconds: 1 } },
  }),
  batched: defineJob({ payload }),
  durable: defineJob({ payload }),
  subscriber: defineJob({ payload, on: "approved" }),
};

let cluster: CitusCluster;
let tenants: number[];

describe.skipIf(CITUS_PROGRAMS === undefined)(
  "features on Citus (needs CITUS_POSTGRES_BIN)",
  () => {
    beforeAll(async () => {
      cluster = await startCitusCluster(2);
      tenants = await createAppTables(cluster);
      await cluster.coordinator.rows(`create role web login password '${PASSWORD}'`);
    });
    afterAll(() => cluster.dispose());

    const cases = LAYOUTS.flatMap((layout) => DRIVERS.map((driver) => ({ ...layout, ...driver })));
    describe.for(cases)("layout $layout on $driver", (each) => {
      const schema = `queue_${cases.indexOf(each)}`;
      const queue = createQueue({
        jobs,
        messages: { approved: payload },
        limits: { limited: { running: 1 } },
        tables: { schema },
      });
      const admin = createAdmin({ queue });
      const home = (): CitusServer => cluster.servers[each.home] as CitusServer;
      // The second node holds no queue, so every write is remote.
      const insert = (item: string) => insertWrite(tenants[1], `${schema} ${item}`);
      let app: AppDatabase;

      async function readWrites(): Promise<string[]> {
        const text = "select split_part(item, ' ', 2) as item from writes where item like $1";
        return (await cluster.coordinator.rows(text, [`${schema} %`])).map(({ item }) => item);
      }

      beforeAll(async () => {
        const after = [enqueueFunctionSql(tableNames({ schema }), 1_000)];
        await installQueue(cluster, home(), { schema }, { after });
        app = each.open(home().url);
      });
      afterAll(() => app.close());

      test("every kind of job commits with a distributed write, exactly once", async () => {
        const { db } = app;
        const rolledBack = db.transaction(async (tx) => {
          await tx.execute(insert("rolled-back"));
          await queue.enqueue(tx, "plain", "rolled-back");
          tx.rollback();
        });
        await expect(rolledBack).rejects.toThrow("Rollback");
        const inOrder = ["o1", "o2", "o3"];
        await db.transaction(async (tx) => {
          await tx.execute(insert("app"));
          await queue.enqueue(tx, "keyed", "keyed");
          expect(await queue.enqueue(tx, "keyed", "keyed")).toMatchObject({ created: false });
          for (const item of inOrder) await queue.enqueue(tx, "ordered", item);
          for (const item of ["d1", "d2"]) await queue.enqueue(tx, "debounced", item);
          await queue.enqueueMany(tx, [
            ...["l1", "l2", "l3"].map((item) => ({ name: "limited" as const, payload: item })),
            ...["b1", "b2"].map((item) => ({ name: "batched" as const, payload: item })),
          ]);
          await queue.enqueue(tx, "durable", "step");
          await tx.execute(sql.raw(`select ${schema}.queue_enqueue('plain', '"sql"')`));
          await admin.cancel(tx, (await queue.enqueue(tx, "plain", "cancelled")).id);
          const requeued = await queue.enqueue(tx, "plain", "requeued");
          await admin.cancel(tx, requeued.id);
          await admin.requeue(tx, requeued.id);
        });

        const spy = createEventSpy();
        const running: number[] = [];
        const write = async ({ payload: item, commit }: Writer): Promise<void> =>
          void (await commit((tx) => tx.execute(insert(item))));
        const worker = createWorker({
          queue,
          db,
          instrumentation: spy.listener,
          handlers: {
            plain: write,
            keyed: write,
            ordered: write,
            debounced: write,
            subscriber: write,
            async limited(context) {
              const text = `select from ${schema}.queue_jobs where queue = 'limited' and status = 'running'`;
              running.push((await home().rows(text)).length);
              await write(context);
            },
            batched: {
              batch: { max: 10 },
              async run({ commit }) {
                await commit(async (tx, held) => {
                  for (const job of held) await tx.execute(insert(job.payload));
                });
              },
            },
            async durable({ payload: item, step }) {
              await step.commit("write", async (tx) => void (await tx.execute(insert(item))));
              await step.waitFor("approved", "key", { minutes: 5 });
              await step.job("plain", "child");
            },
          },
        });
        await worker.start();
        await spy.next("job.waits");
        await db.transaction((tx) => queue.send(tx, "approved", "key", "message"));
        const expected = [
          ...inOrder,
          ..."app keyed d2 l1 l2 l3 b1 b2 step sql requeued message child".split(" "),
        ];
        await spy.next("job.done", ({ jobName }) => jobName === "durable");
        await expect.poll(async () => (await readWrites()).sort()).toEqual(expected.sort());
        await worker.stop();
        expect((await readWrites()).filter((item) => inOrder.includes(item))).toEqual(inOrder);
        expect(running).toEqual([1, 1, 1]);
        expect(spy.all("statement.errored")).toEqual([]);
        expect(spy.all("attempt.errored")).toEqual([]);
      });

      test("statusOf reads beside a distributed table only through a subquery with a limit", async () => {
        const { db } = app;
        const { id } = await queue.enqueueNow(db, "plain", "status", { delay: { days: 1 } });
        await db.execute(insert("status"));
        const status = queue.statusOf(sql`item`);
        const rows = sql`select ${id}::bigint + 0 * tenant as item from writes where item = ${`${schema} status`}`;
        const select = (from: SQL) => db.select({ status }).from(sql`(${from}) as found`);
        await expect(select(rows)).rejects.toMatchObject({
          cause: { message: "direct joins between distributed and local tables are not supported" },
        });
        expect(await select(sql`${rows} limit 100`)).toEqual([{ status: "queued" }]);
      });

      test("schedules enqueue jobs, and a drain runs them", async () => {
        const { db } = app;
        const cron = "* * * * * *";
        await db.transaction((tx) => queue.schedule(tx, "plain", "stored", { key: "k", cron }));
        const seen = new Set<string>();
        const note = ({ payload: item }: { payload: string }): void => void seen.add(item);
        const drain = createDrain({
          queue,
          db,
          maxDuration: { seconds: 10 },
          only: ["plain"],
          handlers: { plain: note },
          schedules: { tick: { job: "plain", cron, payload: () => "static" } },
          userSchedules: true,
        });
        await expect
          .poll(() => drain.now().then(() => [...seen].sort()))
          .toEqual(["static", "stored"]);
      });

      test("open transactions that have enqueued do not wait for each other", async () => {
        await app.db.transaction(async (tx) => {
          await queue.enqueue(tx, "plain", "outer");
          await app.db.transaction(async (inner) => {
            await inner.execute(sql`set local lock_timeout = 1000`);
            expect(await queue.enqueue(inner, "plain", "inner")).toMatchObject({ created: true });
          });
        });
      });

      test("a tenant that is set as the manual says reaches the nodes", async () => {
        const tenant = "o'brien \\ sons";
        await app.db.transaction(async (tx) => {
          await tx.execute(sql`set local citus.propagate_set_commands = 'local'`);
          await tx.execute(sql`set local app.tenant = ${tenant}`.inlineParams());
          for (const key of tenants) await tx.execute(insertWrite(key, "setting"));
          const read =
            "select current_setting('app.tenant', true) as tenant from writes where item = 'setting'";
          expect(await queryRows(tx, read)).toEqual([{ tenant }, { tenant }]);
          await tx.execute(sql`delete from writes where item = 'setting'`);
        });
      });

      test("a role that can only enqueue needs no new grant", async () => {
        await home().rows(`set citus.enable_ddl_propagation = off; grant usage on schema ${schema} to web;
        grant insert, select on ${schema}.queue_jobs to web; grant select on ${schema}.queue_workers to web`);
        const web = each.open(Object.assign(new URL(home().url), { username: "web" }).href);
        const { id } = await queue.enqueueNow(web.db, "plain", "web");
        await web.close();
        // Only a node's queue has an id range.
        expect(Math.floor(id / 1e12)).toBe(each.home);
      });

      test("doctor finds nothing wrong with the installation", async () => {
        const findings = await runDoctor(app.db, schema);
        // No worker is running for the jobs that earlier tests have left.
        const problems = findings.filter(
          ({ level, check }) => level !== "hint" && check !== "workers",
        );
        expect(problems).toEqual([]);
      });
    });
  },
);

interface Writer {
  readonly payload: string;
  commit(effect: (tx: Pick<AppDatabase["db"], "execute">) => Promise<unknown>): Promise<unknown>;
}
