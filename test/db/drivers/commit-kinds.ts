/** What `commit`, `step.commit` and a batch's `commit` have in common, on any driver. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { type CommitOptions, createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import type { AppDatabase } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { createGate } from "../../support/fixture.js";
import { queryRows } from "../../support/roles.js";

type Db = AppDatabase["db"];
type Tx = Parameters<Parameters<Db["transaction"]>[0]>[0];
type Commit = (callback: (tx: Tx) => unknown, options?: CommitOptions) => Promise<unknown>;

const job = defineJob({ payload: z.void(), maxAttempts: 2, retryIf: () => false });
const queue = createQueue({ jobs: { single: job, step: job, batch: job } });
const write = (tx: Tx) =>
  tx.execute(sql`insert into effects values (current_setting('transaction_isolation'))`);
const STRICT = { isolationLevel: "serializable" } as const;
const WRITTEN = { rows: ["read committed"] };
const refused = (text: string) => ({ rows: [], error: expect.stringContaining(text) });

export function testCommitKinds(open: () => Promise<AppDatabase>): void {
  let app: AppDatabase;
  let stop: () => Promise<unknown>;
  let handle: (commit: Commit) => unknown;
  const spy = createEventSpy();
  beforeAll(async () => {
    app = await open();
    await app.db.execute("create table effects (level text)");
    await app.db.execute("create table conflicts ()");
    await app.db.execute(
      "create function conflict() returns trigger language plpgsql as 'begin raise serialization_failure; end'",
    );
    await app.db.execute(
      "create constraint trigger at_commit after insert on conflicts initially deferred for each row execute function conflict()",
    );
    const worker = createWorker({
      queue,
      db: app.db,
      pollInterval: { milliseconds: 20 },
      instrumentation: spy.listener,
      handlers: {
        single: ({ commit }) => handle(commit),
        step: (context) =>
          handle((callback, options) =>
            options
              ? context.step.commit("a", callback, options)
              : context.step.commit("a", callback),
          ),
        batch: { batch: { max: 2 }, run: ({ commit }) => handle(commit) },
      },
    });
    stop = () => worker.stop();
    await worker.start();
  });
  afterAll(() => stop().then(() => app.close()));

  function wrap(wrapper: (transaction: Db["transaction"]) => Db["transaction"]): void {
    app.db.transaction = wrapper(app.db.transaction.bind(app.db));
    onTestFinished(() => void Reflect.deleteProperty(app.db, "transaction"));
  }

  describe.each(["single", "step", "batch"] as const)("a %s commit", (name) => {
    async function run(handler: typeof handle) {
      handle = handler;
      const { id } = await queue.enqueueNow(app.db, name, undefined);
      const findEnd = () =>
        [...spy.all("job.done"), ...spy.all("job.failed")].find(({ jobId }) => jobId === id);
      await expect.poll(findEnd, { interval: 2 }).toBeDefined();
      const end = findEnd();
      const rows = await queryRows(app.db, "delete from effects returning level");
      return {
        rows: rows.map(({ level }) => level),
        error: end?.type === "job.failed" ? end.error.message : undefined,
      };
    }

    test.each(["repeatable read", "serializable"] as const)(
      "runs as %s, wrapped or not",
      async (isolationLevel) => {
        const handler: typeof handle = (commit) => commit(write, { isolationLevel });
        expect(await run(handler)).toEqual({ rows: [isolationLevel] });
        wrap(
          (inner) => (work, config) =>
            inner((tx) => tx.execute("select 1").then(() => work(tx)), config),
        );
        expect(await run(handler)).toEqual({ rows: [isolationLevel] });
      },
    );

    test("never runs at a lower level behind a wrapper that drops its options", async () => {
      wrap((inner) => (work) => inner(work));
      expect(await run((commit) => commit(write, STRICT))).toEqual({ rows: ["serializable"] });
      wrap((inner) => (work) => inner((tx) => tx.execute("select 1").then(() => work(tx))));
      expect(await run((commit) => commit(write, STRICT))).toEqual(refused("second argument"));
    });

    test.each<[string, string, ...Parameters<Commit>]>([
      [
        "a serialization failure at COMMIT",
        "serialization_failure",
        (tx) => write(tx).then(() => tx.execute("insert into conflicts default values")),
        STRICT,
      ],
      ["tx.setTransaction", "{ isolationLevel", (tx) => tx.setTransaction(STRICT)],
      ["an unknown level", "isolationLevel must be", write, { isolationLevel: "strict" as never }],
      ["an array of queries", "Promise.all", (tx) => [write(tx)]],
      ["an object with queries", "Promise.all", async (tx) => ({ all: [write(tx)] })],
    ])("rejects after %s", async (_, text, ...args) => {
      expect(await run((commit) => commit(...args))).toEqual(refused(text));
    });

    test.each([0, 1, 2, 3])(
      "reports the truth if an unawaited query fails after %i others",
      async (count) => {
        const audit = async (tx: Tx): Promise<void> => {
          for (let n = 0; n < count; n += 1) await tx.execute("select 1");
          await tx.execute("select 1 / 0");
        };
        const { rows, error } = await run((commit) =>
          commit(async (tx) => {
            await write(tx);
            audit(tx).catch(() => {});
          }),
        );
        expect(rows).toEqual(error === undefined ? WRITTEN.rows : []);
      },
    );

    test("continues after each spelling of a rollback to a savepoint", async () => {
      const callback = async (tx: Tx): Promise<void> => {
        await tx.execute("savepoint a");
        for (const text of [
          "rollback transaction to savepoint a",
          "ROLLBACK WORK TO a",
          "rollback\n  to a",
          'rollback /* undo */ -- it\nto"a"',
        ]) {
          await tx.execute(text);
          await write(tx);
        }
      };
      expect(await run((commit) => commit(callback))).toEqual(WRITTEN);
    });

    test("is reported after the handler has returned, without an unhandled rejection", async () => {
      const timer = createGate();
      await run((commit) => void timer.opened.then(() => commit(write)));
      timer.open();
      expect(await spy.next("step.ignored")).toMatchObject({ jobName: name });
    });
  });
}
