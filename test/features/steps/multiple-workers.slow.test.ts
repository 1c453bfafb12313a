import { createQueue } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { describe, expect, test } from "vitest";
import { createGate } from "../../support/fixture.js";
import { type Flow, queue, useFlows } from "./fixture.js";

const app = useFlows();

describe("a worker started before any job used steps, in an app without messages", () => {
  const waitsForChild: Flow = ({ step }) => step.job("child", "x");
  const start = async (name: "flow" | "child") => {
    const worker = createWorker({
      queue: createQueue({ jobs: queue.jobs }),
      db: app.fixture.db,
      pollInterval: { milliseconds: 50 },
      instrumentation: app.fixture.spy.listener,
      only: [name],
      handlers: { flow: waitsForChild, child: ({ payload }) => payload },
    });
    await worker.start();
    return worker;
  };

  test("runs a child job whose parent is on another worker, and the parent gets its result", async () => {
    await using _forChildren = await start("child");
    await app.result(await app.enqueue("warm", "child"));
    await using _forParents = await start("flow");
    expect(await app.result(await app.enqueue())).toBe("x");
  });
});

test("a starting worker resumes a parent job left suspended by a crash just after its last child finished", async () => {
  // The state left by a worker that crashed right after finishing the last child.
  await app.fixture.rows(`
      with parent as (
        insert into queue_jobs (queue, name, payload, available_at)
        values ('default', 'flow', '"ada"', 'infinity') returning id
      )
      insert into queue_steps (job_id, kind, name, children)
      select id, 'jobs', 'child', '{"name": "child", "count": 1, "ids": "{999999}"}' from parent`);
  await using _worker = await app.start(() => null);
  const due = `select from queue_jobs where name = 'flow' and available_at <= now()`;
  await expect.poll(() => app.fixture.rows(due)).toHaveLength(1);
});

test("a child still runs after its parent's steps were deleted", async () => {
  const parent = await app.start(({ step }) => {
    void step.job("child", "x", { delay: { hours: 1 } });
    return null;
  });
  await app.result(await app.enqueue());
  await parent.stop();
  await app.fixture.rows("truncate queue_steps");
  const [child] = await app.fixture.rows<{ id: number }>(
    "update queue_jobs set available_at = available_at - interval '1 hour' where name = 'child' returning id::int",
  );
  await using _next = await app.start(() => null);
  expect(await app.result(child?.id ?? 0)).toBe("x");
});

test("a worker that has run steps can claim jobs while queue_steps is locked", async () => {
  await using _worker = await app.start(({ step }) => step("one", () => 1));
  await app.result(await app.enqueue());
  await app.fixture.db.transaction(async (tx) => {
    await tx.execute("lock table queue_steps");
    // Insert a job with an expired lease, which only the periodic scan can claim.
    const [lost] = await app.fixture.rows<{ id: number }>(`
      insert into queue_jobs (queue, name, payload, status, attempts, lease_version, locked_by, lease_until, available_at)
      values ('default', 'child', '"x"', 'running', 1, 1, 'gone', now(), now() - interval '5 seconds') returning id::int`);
    expect(await app.result(lost?.id ?? 0)).toBe("x");
  });
});

describe("step.job with the idempotency key of an existing job", () => {
  const options = { idempotencyKey: "shared" };
  const waitsForShared: Flow = ({ step }) => step.job("child", "x", options);

  test("resumes the parent when the existing job, which was already running, finishes", async () => {
    const gate = createGate();
    await using _worker = await app.start(waitsForShared, () => gate.opened.then(() => "ended"));
    await queue.enqueueNow(app.fixture.db, "child", "x", options);
    await app.fixture.spy.next("job.started");
    const id = await app.enqueue();
    await app.fixture.spy.next("job.waits");
    gate.open();
    expect(await app.result(id)).toBe("ended");
  });

  test("resumes all parents that share the job, and only once it finishes", async () => {
    const gate = createGate();
    await using _worker = await app.start(waitsForShared, () => gate.opened.then(() => "ended"));
    const ids = [await app.enqueue("one"), await app.enqueue("two"), await app.enqueue("three")];
    for (const _id of ids) await app.fixture.spy.next("job.waits");
    gate.open();
    expect(await Promise.all(ids.map((id) => app.result(id)))).toEqual(["ended", "ended", "ended"]);
    expect(app.fixture.spy.all("job.waits")).toHaveLength(3);
  });
});
