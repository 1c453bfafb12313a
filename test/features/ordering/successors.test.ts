import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { createGate } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { NEVER_MS, setTiming } from "../../support/timing.js";
import { queue as BY_ACCOUNT, pause, useOrderingFixture } from "./fixture.js";

const suite = useOrderingFixture();

const ordered = { payload: z.number(), orderingKey: (n: number) => (n < 0 ? null : "a") };
const PLAIN_QUEUE = createQueue({ jobs: defineJobs({ job: defineJob(ordered) }) });
const HOLD_KEY_QUEUE = createQueue({
  jobs: defineJobs({ job: defineJob({ ...ordered, holdKeyWhenFailed: true }) }),
});
const LIMITED_QUEUE = createQueue({ jobs: PLAIN_QUEUE.jobs, limits: { default: { running: 5 } } });

const range = (count: number): number[] => Array.from({ length: count }, (_, n) => n);

/**
 * Enqueues `count` jobs with one ordering key, and creates a single-slot worker. The worker never
 * polls, and its outcomes wait indefinitely to be sent with the next claim.
 */
async function setUpWorker(
  queue: typeof PLAIN_QUEUE,
  count: number,
  work?: (n: number) => unknown,
) {
  setTiming({ successorMs: NEVER_MS });
  for (const n of range(count)) await queue.enqueueNow(suite.fixture.db, "job", n);
  const proxy = await createTcpProxy(suite.fixture.url);
  const pool = new pg.Pool({ connectionString: proxy.url });
  onTestFinished(() => pool.end().then(proxy.close));
  const ran: number[] = [];
  /** The names of the job statements sent between the start of the first job and of the last. */
  const sent: string[] = [];
  proxy.intercept((chunk, direction) => {
    if (direction === "toServer" && ran.length > 0 && ran.length < count)
      for (const [, name = ""] of chunk.toString("latin1").matchAll(/B.{5}drizzle_queue_(\w+)/gs))
        if (/complete|claim|scan|unblock|reblock_out_of_order/.test(name)) sent.push(name);
    return "pass";
  });
  const worker = createWorker({
    queue,
    db: drizzle(pool),
    concurrency: 1,
    pollInterval: { milliseconds: NEVER_MS },
    instrumentation: suite.fixture.spy.listener,
    handlers: {
      async job({ payload }) {
        ran.push(payload);
        await work?.(payload);
      },
    },
  });
  return { worker, proxy, ran, sent };
}

test.each([
  ["without", PLAIN_QUEUE],
  ["with", HOLD_KEY_QUEUE],
])(
  "one statement finishes a job and claims the next of its ordering key, %s holdKeyWhenFailed",
  async (_, queue) => {
    const { worker, ran, sent } = await setUpWorker(queue, 40);
    await using _worker = worker;
    await worker.start();
    await suite.waitForDone(40);
    expect(ran).toEqual(range(40));
    expect(sent.filter((name) => name.includes("successors"))).toHaveLength(39);
    // A worker also claims once it starts listening.
    expect(sent.filter((name) => !name.includes("successors")).join()).toMatch(
      /^((claim|scan),?){0,6}$/,
    );
  },
);

test("emits job.done before job.claimed for the next job with the same ordering key", async () => {
  const { worker } = await setUpWorker(PLAIN_QUEUE, 3);
  await using _worker = worker;
  await worker.start();
  await suite.waitForDone(3);
  const types = suite.fixture.spy.all().map(({ type }) => type);
  expect(types.filter((type) => type === "job.claimed" || type === "job.done")).toEqual(
    range(3).flatMap(() => ["job.claimed", "job.done"]),
  );
});

test("a run of jobs with one ordering key does not starve an unrelated job that becomes due", async () => {
  const { worker, ran } = await setUpWorker(
    PLAIN_QUEUE,
    4,
    (n) => n === 1 && PLAIN_QUEUE.enqueueNow(suite.fixture.db, "job", -1),
  );
  await using _worker = worker;
  await worker.start();
  await suite.waitForDone(5);
  expect(ran).toEqual([0, 1, -1, 2, 3]);
});

test("when a batch finishes, the next jobs of its ordering keys run as one full batch", async () => {
  setTiming({ successorMs: NEVER_MS });
  for (const n of range(30)) await suite.move(`${n % 10}`, n);
  const sizes: number[] = [];
  await using worker = createWorker({
    queue: BY_ACCOUNT,
    db: suite.fixture.db,
    concurrency: 1,
    pollInterval: { milliseconds: NEVER_MS },
    instrumentation: suite.fixture.spy.listener,
    handlers: {
      move: {
        batch: { max: 10 },
        async run({ jobs }) {
          sizes.push(jobs.length);
          // With a faster handler, the worker would prefetch.
          await pause(60);
        },
      },
      note: () => undefined,
    },
  });
  await worker.start();
  await suite.waitForDone(30);
  expect(sizes).toEqual([10, 10, 10]);
});

test("in a queue with limits, finishing a job unblocks the next of its ordering key without claiming it", async () => {
  const { worker, ran, sent } = await setUpWorker(LIMITED_QUEUE, 3);
  await using _worker = worker;
  await worker.start();
  await suite.waitForDone(3);
  expect(ran).toEqual(range(3));
  expect(new Set(sent.filter((name) => /successors|unblock/.test(name)))).toEqual(
    new Set(["unblock_heads"]),
  );
});

test("a stopping worker unblocks the next ordered job instead of starting it", async () => {
  const [begun, stopping] = [createGate(), createGate()];
  const { worker } = await setUpWorker(PLAIN_QUEUE, 3, () => {
    begun.open();
    return stopping.opened;
  });
  await worker.start();
  await begun.opened;
  const stopped = worker.stop();
  stopping.open();
  await stopped;
  expect(
    await suite.fixture.rows("select status, blockers, lease_version from queue_jobs order by id"),
  ).toEqual([
    { status: "done", blockers: 0, lease_version: 1 },
    { status: "queued", blockers: 0, lease_version: 0 },
    { status: "queued", blockers: 1, lease_version: 0 },
  ]);
});

test("the next job of an ordering key uses no extra attempt if the connection drops as it is claimed", async () => {
  const { worker, proxy, ran } = await setUpWorker(PLAIN_QUEUE, 3);
  let isCut = false;
  proxy.intercept((chunk, direction, connection) => {
    if (isCut || direction === "toServer" || !chunk.includes('"after"')) return "pass";
    isCut = true;
    connection.cut();
    return "drop";
  });
  await using _worker = worker;
  await worker.start();
  await suite.waitForDone(3);
  expect(ran).toEqual(range(3));
  expect(
    await suite.fixture.rows("select attempts, lease_version from queue_jobs order by id"),
  ).toEqual([1, 2, 1].map((version) => ({ attempts: 1, lease_version: version })));
});
