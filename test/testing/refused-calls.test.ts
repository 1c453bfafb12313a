/** A call that the queue refuses after `commit` or in `defer` fails no job, so it fails the test. */
import { createQueue, defineJob } from "drizzle-queue";
import { drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { type AppDatabase, DRIVERS } from "../support/drivers.js";

const job = defineJob({ payload: z.void() });
const queue = createQueue({
  jobs: { order: job, mail: job },
  messages: { paid: z.null() },
  context: { schema: z.object({ team: z.string() }), tenant: ({ team }) => team },
});
const context = { team: "a" };

interface Args {
  commit(effect: () => void): Promise<unknown>;
  defer(cleanUp: () => unknown): void;
}
type Call = () => Promise<unknown>;
type Run = (args: Args) => Promise<void>;

const PLACES: Record<string, (call: Call) => Run> = {
  "after its commit": (call) => async (args) => {
    await args.commit(() => {});
    await call();
  },
  "in a deferred function": (call) => async (args) => args.defer(call),
};

describe.each(DRIVERS)("on $driver", ({ open }) => {
  let database: TestDatabase;
  let app: AppDatabase;
  beforeAll(async () => {
    database = await createDatabase();
    app = open(database.url);
  });
  afterAll(() => app.close().then(database.drop));

  const order = () => ({ queue, db: app.db, name: "order", context }) as const;
  const HELPERS: Record<string, (run: Run) => Promise<unknown>> = {
    runHandler: (run) => runHandler({ ...order(), payload: undefined, handlers: { order: run } }),
    runBatch: (run) =>
      runBatch({
        ...order(),
        payloads: [undefined],
        handlers: { order: { batch: { max: 2 }, run } },
      }),
    async drainJobs(run) {
      await queue.enqueueNow(app.db, "order", undefined, { context });
      return drainJobs({ queue, db: app.db, handlers: { order: run, mail() {} } });
    },
  };
  const enqueue: Call = () => queue.enqueueNow(app.db, "mail", undefined);
  const REFUSED: Record<string, Call> = {
    "an enqueue": enqueue,
    "a message": () => app.db.transaction((tx) => queue.send(tx, "paid", "key", null)),
    "an enqueue whose error the app wraps": () =>
      Promise.any([enqueue(), enqueue()]).catch((cause) =>
        Promise.reject(new Error("No mail.", { cause })),
      ),
  };

  describe.each(Object.entries(HELPERS))("%s", (_, helper) => {
    describe.each(Object.entries(PLACES))("%s", (place, toRun) => {
      test.each(Object.entries(REFUSED))("rejects for %s without a context", async (_, call) => {
        await expect(helper(toRun(call))).rejects.toMatchObject({
          code: "INVALID_OPTION",
          message: expect.stringMatching(`Job "order" made a call ${place} .* which job's context`),
        });
      });

      test("resolves if the call has its context, and the app then throws its own error", async () => {
        const call = async () => {
          await queue.enqueueNow(app.db, "mail", undefined, { context });
          throw Object.assign(new Error("Unknown colour."), { code: "INVALID_OPTION" });
        };
        expect(JSON.stringify(await helper(toRun(call)))).toContain("Unknown colour.");
      });
    });
  });
});
