/** With a single backend, a transaction that depended on a second connection would never end. */
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker, defineHandlers, type HandlerFor } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";

const fixture = await openFixture();
await fixture.rows("create table effects (name text)");
beforeEach(() => fixture.rows("delete from effects").then(fixture.clear));
afterAll(fixture.close);

const options = { payload: z.string() };
const queue = createQueue({
  jobs: {
    work: defineJob({
      ...options,
      output: z.string(),
      debounce: { key: () => "key", cancelsRunning: true },
    }),
    child: defineJob({ ...options, idempotencyKey: (name) => name }),
  },
});
type Tx = Pick<typeof fixture.db, "execute">;
const write = (name: string) => async (tx: Tx) =>
  void (await tx.execute(`insert into effects values ('${name}')`));
const readEffects = async (): Promise<string[]> =>
  (await fixture.rows<{ name: string }>("select name from effects")).map(({ name }) => name);
const enqueue = (name: string) => queue.enqueueNow(fixture.db, "work", name);

interface Setup {
  readonly isolationLevel?: "read committed" | "repeatable read" | "serializable";
  /** Runs in the first transaction, after its snapshot and before our statements. */
  readonly afterBegin?: (tx: Tx) => Promise<unknown>;
  readonly sessionSql?: string;
}

async function start(
  work: HandlerFor<typeof queue, "work", typeof fixture.db>,
  { isolationLevel, afterBegin, sessionSql = "" }: Setup,
): Promise<void> {
  const bouncer = await startPgBouncer(fixture.url, 1);
  const client = new pg.Pool({ connectionString: bouncer.url });
  onTestFinished(() => client.end().then(bouncer.stop));
  client.on("error", () => undefined);
  await client.query(sessionSql);
  const db = drizzle({ client });
  const transaction = db.transaction.bind(db);
  let begun = 0;
  if (afterBegin !== undefined)
    db.transaction = (run, config) =>
      transaction(async (tx) => {
        await tx.execute("select 1");
        if (++begun === 1) await afterBegin(tx);
        return run(tx);
      }, config);
  const handlers = defineHandlers(queue, db, {
    work,
    child: { batch: { max: 2 }, run: ({ commit }) => commit(write("child")) },
  });
  const settings = {
    throughPooler: true,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
  };
  const worker = createWorker({ queue, db, handlers, isolationLevel, ...settings });
  onTestFinished(async () => void (await worker.stop()));
  await worker.start();
}

async function effectsOfJobs(count: number): Promise<string[]> {
  for (let n = 0; n < count; n += 1) await fixture.spy.next("job.done");
  expect(fixture.spy.all("attempt.errored")).toEqual([]);
  expect(fixture.spy.all("statement.errored")).toEqual([]);
  return readEffects();
}

describe.runIf(hasPgBouncer())("through PgBouncer with one backend", () => {
  test.for(["read committed", "repeatable read", "serializable"] as const)(
    "steps, output, children, batches and cancelsRunning commit once under %s",
    async (isolationLevel) => {
      await enqueue("job");
      let calls = 0;
      await start(
        async ({ step, output, progress, commit }) => {
          const effect =
            (name: string) =>
            (tx: Tx, own = { output }) => {
              progress({ done: ++calls });
              own.output.write(name);
              return write(name)(tx);
            };
          await step.commit("step", effect("step"));
          await step.job("child", "key");
          output.write("before");
          await commit(effect("job"));
        },
        { isolationLevel },
      );
      expect(await effectsOfJobs(2)).toEqual(["step", "child", "job"]);
      expect(calls).toBe(2);
    },
  );

  test.for<[string, Setup]>([
    ["the session has a role", { sessionSql: "select set_config('role', session_user, false)" }],
    ["the session has stayed read-only", { sessionSql: "set default_transaction_read_only = on" }],
    [
      "the job's row has moved",
      {
        isolationLevel: "serializable",
        afterBegin: () => fixture.rows("update queue_jobs set lease_until = lease_until"),
      },
    ],
  ])("a job commits if %s", async ([, setup]) => {
    await enqueue("job");
    await start(({ commit }) => commit(write("job")), setup);
    expect(await effectsOfJobs(1)).toEqual(["job"]);
  });

  test.for(["before its lock", "in its callback"])(
    "cancelsRunning stops a REPEATABLE READ commit that is replaced %s",
    async (when) => {
      const { id } = await enqueue("old");
      await start(
        ({ payload, commit }) =>
          commit(async (tx) => {
            await write(payload)(tx);
            if (payload === "old" && when === "in its callback") await enqueue("new");
          }),
        {
          isolationLevel: "repeatable read",
          afterBegin: async () => when === "before its lock" && enqueue("new"),
        },
      );
      expect(await effectsOfJobs(1)).toEqual(["new"]);
      expect(await fixture.job(id)).toMatchObject({ outcome: "cancelled" });
    },
  );
});
