/** Nothing moves a job that is due to the back of its queue, unless the caller asks for that. */
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../support/drivers.js";
import { openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.null();
const queue = createQueue({
  jobs: {
    inbox: defineJob({ payload }),
    parent: defineJob({ payload }),
    child: defineJob({ payload, orderingKey: () => "child" }),
    other: defineJob({ payload }),
    digest: defineJob({
      payload,
      debounce: { key: () => "ada", delay: { seconds: 20 }, maxDelay: { minutes: 1 } },
    }),
  },
  messages: { mail: z.number() },
});
const admin = createAdmin({ queue });

const dueAt = (id: number) =>
  fixture.rows("select available_at::text from queue_jobs where id = $1", [id]);

describe.for(DRIVERS)("on $driver", (driver) => {
  function open() {
    const { db, close } = driver.open(fixture.url);
    onTestFinished(close);
    const handlers = defineHandlers(queue, {
      inbox: async ({ step }) => void (await step.waitFor("mail", "ada")),
      parent: async ({ step }) => void (await step.jobs("child", [null])),
      child: () => Promise.reject(new FailJob("No.")),
      other: () => undefined,
      digest: () => undefined,
    });
    const send = (n: number) => db.transaction((tx) => queue.send(tx, "mail", "ada", n));
    const run = (name: keyof typeof queue.jobs) => drainJobs({ queue, db, handlers, only: [name] });
    return { db, handlers, send, run };
  }

  type App = ReturnType<typeof open>;
  const childId = async () =>
    Number((await fixture.rows("select id from queue_jobs where name = 'child'"))[0]?.["id"]);

  test.for<[string, keyof typeof queue.jobs, (app: App, id: number) => Promise<unknown>]>([
    ["a message", "inbox", ({ send, run }) => send(1).then(() => run("other"))],
    ["the end of a child", "parent", ({ run }) => run("child")],
    [
      "the requeue of a child",
      "parent",
      async ({ db }) => {
        await admin.cancel(db, await childId());
        expect(await admin.requeue(db, await childId())).toBe("requeued");
      },
    ],
    ["a debounced enqueue", "digest", ({ db }) => queue.enqueueNow(db, "digest", null)],
    [
      "a debounced enqueue with a delay of a day",
      "digest",
      ({ db }) => queue.enqueueNow(db, "digest", null, { delay: { days: 1 } }),
    ],
    [
      "a debounced enqueue for tomorrow",
      "digest",
      ({ db }) =>
        queue.enqueueNow(db, "digest", null, { runAt: new Date(Date.now() + 86_400_000) }),
    ],
    ["runNow", "other", ({ db }, id) => admin.runNow(db, id)],
    [
      "a reschedule to now",
      "other",
      ({ db }, id) => admin.reschedule(db, id, { delay: { seconds: 0 } }),
    ],
  ])("a due job keeps its place after %s", async ([, name, act]) => {
    const app = open();
    const { id } = await queue.enqueueNow(app.db, name, null);
    if (name === "inbox" || name === "parent") await app.run(name);
    await fixture.rows(
      "update queue_jobs set available_at = now() - interval '1 hour' where id = $1",
      [id],
    );
    const before = await dueAt(id);
    await act(app, id);
    expect([before.length, await dueAt(id)]).toEqual([1, before]);
  });

  test("a function that keeps getting messages runs before the jobs that became due after it", async () => {
    const { db, handlers, send, run } = open();
    const { id } = await queue.enqueueNow(db, "inbox", null);
    await run("inbox");
    await send(0);
    await run("other");
    await db.transaction((tx) =>
      queue.enqueueMany(tx, Array(5).fill({ name: "other", payload: null })),
    );
    await send(1);
    await run("digest");
    await using worker = createWorker({
      queue,
      db,
      handlers,
      concurrency: 1,
      instrumentation: fixture.spy.listener,
    });
    await worker.start();
    await waitUntil("all jobs are done", () => fixture.spy.all("job.done").length === 6);
    expect(fixture.spy.all("job.started")[0]?.jobId).toBe(id);
  });
});
