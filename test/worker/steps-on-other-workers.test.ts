import { createQueue } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { describe, expect, test } from "vitest";
import { dueTime } from "../../src/queries/key-time.js";
import { type Flow, queue, useFlows } from "./flow.js";
import { createGate } from "./room.js";

const app = useFlows();

describe("a worker that started before any step was taken, in an app without messages", () => {
  const waitsForOne: Flow = ({ step }) => step.job("child", "x");
  const start = async (name: "flow" | "child") => {
    const worker = createWorker({
      queue: createQueue({ jobs: queue.jobs }),
      db: app.room.db,
      pollIntervalMs: 50,
      instrumentation: app.room.spy.listener,
      only: [name],
      handlers: { flow: waitsForOne, child: ({ payload }) => payload },
    });
    await worker.start();
    return worker;
  };

  test("runs the first child of another worker's job", async () => {
    await using _forChildren = await start("child");
    await app.result(await app.add("warm", "child"));
    await using _forParents = await start("flow");
    expect(await app.result(await app.add())).toBe("x");
  });

  test("wakes a parent that nobody else is left to wake", async () => {
    await using _early = await start("child");
    await app.result(await app.add("warm", "child"));
    // What a worker leaves that dies right after it has ended the last child.
    await app.room.rows(`
      with parent as (
        insert into queue_jobs (queue, name, payload, available_at)
        values ('default', 'flow', '"ada"', now() + interval '110 years') returning id
      )
      insert into queue_steps (job_id, kind, name, children)
      select id, 'jobs', 'child', '{"name": "child", "count": 1, "ids": "{999999}"}' from parent`);
    const due = `select from queue_jobs where name = 'flow' and ${dueTime()} <= now()`;
    await expect.poll(() => app.room.rows(due), { timeout: 10_000 }).toHaveLength(1);
  });
});

describe("a step goes on soon after the earlier job that has its idempotency key", () => {
  const options = { idempotencyKey: "shared" };
  const waitsForShared: Flow = ({ step }) => step.job("child", "x", options);

  test("if that was running when the step began", async () => {
    const gate = createGate();
    await using _worker = await app.start(waitsForShared, () => gate.opened.then(() => "ended"));
    await queue.enqueueNow(app.room.db, "child", "x", options);
    await app.room.spy.next("job.started");
    const id = await app.add();
    await app.room.spy.next("job.waits");
    gate.open();
    expect(await app.result(id)).toBe("ended");
  });

  test("if other steps wait for it too, and not before", async () => {
    const gate = createGate();
    await using _worker = await app.start(waitsForShared, () => gate.opened.then(() => "ended"));
    const ids = [await app.add("one"), await app.add("two"), await app.add("three")];
    for (const _id of ids) await app.room.spy.next("job.waits");
    gate.open();
    expect(await Promise.all(ids.map((id) => app.result(id)))).toEqual(["ended", "ended", "ended"]);
    expect(app.room.spy.all("job.waits")).toHaveLength(3);
  });
});
