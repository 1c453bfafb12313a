import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { createQueue, defineJob, defineJobs, type EnqueueOptions } from "../../src/index.js";
import { type Fixture, jobs, openFixture, type Tx } from "./insert-jobs-fixture.js";

let fixture: Fixture;
let listener: pg.Client;
let notifications: string[];
/** Recreated for each test, because a queue object briefly caches that no worker is idle. */
let queue: ReturnType<typeof createQueue<typeof jobs>>;

beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());
beforeEach(async () => {
  await fixture.database.pool.query("truncate queue_jobs, queue_processed_keys, queue_workers");
  notifications = [];
  queue = createQueue({ jobs });
  listener = new pg.Client({ connectionString: fixture.database.url });
  await listener.connect();
  listener.on("notification", ({ payload }) => notifications.push(payload ?? ""));
  await listener.query(`listen "${queue.tables.channel}"`);
});
afterEach(async () => {
  vi.useRealTimers();
  await listener.end();
});

interface WorkerRow {
  readonly id: string;
  readonly waiting?: boolean;
  readonly queues?: string[];
  readonly names?: string[];
  readonly pollIntervalMs?: number;
  readonly seenSecondsAgo?: number;
}

async function registerWorkers(...workers: WorkerRow[]): Promise<void> {
  for (const {
    id,
    waiting = true,
    queues = ["default"],
    names = ["report", "keyed"],
    pollIntervalMs = 1_000,
    seenSecondsAgo = 0,
  } of workers) {
    await fixture.database.pool.query(
      `insert into queue_workers (id, waiting, queues, names, poll_interval_ms, seen_at)
       values ($1, $2, $3, $4, $5, now() - $6 * interval '1 second')`,
      [id, waiting, queues, names, pollIntervalMs, seenSecondsAgo],
    );
  }
}

/**
 * Runs `enqueue` in a transaction and returns the ids of the notified workers. A session receives
 * committed notifications before the response to its next query.
 */
async function workersWokenBy(enqueue: (tx: Tx) => Promise<unknown>): Promise<string[]> {
  notifications = [];
  await fixture.db.transaction(async (tx) => {
    await enqueue(tx);
    await listener.query("select 1");
    expect(notifications).toEqual([]);
  });
  await listener.query("select 1");
  return notifications.map((payload) => payload.split(" ")[0] ?? "").toSorted();
}

const enqueueMethods = {
  enqueue: (options?: EnqueueOptions) => (tx: Tx) =>
    queue.enqueue(tx, "report", { id: "a" }, options),
  "enqueue with a key": (options?: EnqueueOptions) => (tx: Tx) =>
    queue.enqueue(tx, "keyed", { id: "a" }, options),
  enqueueMany:
    (options: EnqueueOptions = {}) =>
    (tx: Tx) =>
      queue.enqueueMany(tx, [{ name: "report", payload: { id: "a" }, options }]),
};

describe.each(["enqueue", "enqueue with a key", "enqueueMany"] as const)(
  "notifications from %s",
  (method) => {
    const enqueue = enqueueMethods[method];

    test("wakes an idle worker only once the transaction commits", async () => {
      await registerWorkers({ id: "w1" });
      expect(await workersWokenBy(enqueue())).toEqual(["w1"]);
    });

    test.each<[string, WorkerRow]>([
      ["that is busy", { id: "w", waiting: false }],
      ["of another queue", { id: "w", queues: ["others"] }],
      ["that handles other jobs", { id: "w", names: ["anything"] }],
      ["that was not seen for 31 seconds", { id: "w", seenSecondsAgo: 31 }],
    ])("does not wake a worker %s", async (_, worker) => {
      await registerWorkers(worker);
      expect(await workersWokenBy(enqueue())).toEqual([]);
    });

    test("wakes a worker that serves the job's queue among others", async () => {
      await registerWorkers({ id: "w", queues: ["others", "default"] });
      expect(await workersWokenBy(enqueue())).toEqual(["w"]);
    });

    test("one job wakes only two of ten idle workers", async () => {
      await registerWorkers(...Array.from({ length: 10 }, (_, index) => ({ id: `w${index}` })));
      expect(await workersWokenBy(enqueue())).toHaveLength(2);
    });

    test("wakes a worker only if the job is due before its next poll", async () => {
      await registerWorkers(
        { id: "slow", pollIntervalMs: 60_000 },
        { id: "fast", pollIntervalMs: 1_000 },
      );
      expect(await workersWokenBy(enqueue({ delay: { seconds: 20 } }))).toEqual(["slow"]);
      // Jitter makes the poll interval up to 20% longer than configured.
      expect(
        await workersWokenBy(enqueue({ delay: { seconds: 66 }, idempotencyKey: null })),
      ).toEqual(["slow"]);
      expect(
        await workersWokenBy(enqueue({ delay: { seconds: 90 }, idempotencyKey: null })),
      ).toEqual([]);
      expect(
        await workersWokenBy(
          enqueue({ runAt: new Date(Date.now() + 90_000), idempotencyKey: null }),
        ),
      ).toEqual([]);
    });

    test("wakes no worker if the transaction rolls back", async () => {
      await registerWorkers({ id: "w" });
      const failure = new Error("no");
      const rolledBack = fixture.db.transaction(async (tx) => {
        await enqueue()(tx);
        throw failure;
      });
      await expect(rolledBack).rejects.toThrow(failure);
      await listener.query("select 1");
      expect(notifications).toEqual([]);
    });
  },
);

test("the notification contains the job id and queue for a single job, but not for a batch", async () => {
  await registerWorkers({ id: "w", queues: ["default", "two words"] });
  for (const method of [enqueueMethods.enqueue, enqueueMethods["enqueue with a key"]]) {
    let id = 0;
    await workersWokenBy(async (tx) => {
      ({ id } = await method({ queue: "two words" })(tx));
    });
    expect(notifications).toEqual([`w ${id} two words`]);
  }
  await workersWokenBy(enqueueMethods.enqueueMany());
  expect(notifications).toEqual(["w"]);
});

test("a duplicate enqueue wakes no worker", async () => {
  await queue.enqueueNow(fixture.db, "keyed", { id: "a" });
  await registerWorkers({ id: "w" });
  expect(await workersWokenBy((tx) => queue.enqueue(tx, "keyed", { id: "a" }))).toEqual([]);
  expect(
    await workersWokenBy((tx) => queue.enqueueMany(tx, [{ name: "keyed", payload: { id: "a" } }])),
  ).toEqual([]);
});

test("enqueueMany wakes one worker per due job, plus one extra", async () => {
  await registerWorkers(...Array.from({ length: 12 }, (_, index) => ({ id: `w${index}` })));
  const due = Array.from(
    { length: 4 },
    (_, index) => ({ name: "report", payload: { id: `${index}` } }) as const,
  );
  const later = due.map((item) => ({ ...item, options: { delay: { hours: 1 } } }));
  const woken = await workersWokenBy((tx) => queue.enqueueMany(tx, [...later, ...due, ...later]));
  expect(woken).toHaveLength(5);
  expect(new Set(woken).size).toBe(5);
});

test("enqueueMany wakes workers for every queue that it inserts into", async () => {
  await registerWorkers(
    { id: "a", queues: ["a"] },
    { id: "b", queues: ["b"] },
    { id: "c", queues: ["c"] },
  );
  const items = ["a", "b"].map(
    (name) => ({ name: "report", payload: { id: name }, options: { queue: name } }) as const,
  );
  expect(await workersWokenBy((tx) => queue.enqueueMany(tx, items))).toEqual(["a", "b"]);
});

test("a large payload, a long queue name or 10,000 jobs do not exceed the NOTIFY size limit", async () => {
  const long = "q".repeat(128);
  await registerWorkers({ id: "w", queues: [long] });
  const payload = { id: "x".repeat(60_000) };
  expect(
    await workersWokenBy((tx) => queue.enqueue(tx, "report", payload, { queue: long })),
  ).toEqual(["w"]);
  const items = Array.from(
    { length: 10_000 },
    () => ({ name: "report", payload: { id: "a" }, options: { queue: long } }) as const,
  );
  expect(await workersWokenBy((tx) => queue.enqueueMany(tx, items))).toEqual(["w"]);
});

describe("caching that no worker is idle for a queue and job name", () => {
  const enqueue = enqueueMethods.enqueue();

  beforeEach(() => {
    vi.useFakeTimers({ toFake: ["performance", "Date"] });
  });

  test("skips the check for idle workers for 100 ms, except for one early refresh", async () => {
    expect(await workersWokenBy(enqueue)).toEqual([]);
    await registerWorkers({ id: "w" });
    vi.advanceTimersByTime(79);
    expect(await workersWokenBy(enqueue)).toEqual([]);
    vi.advanceTimersByTime(20);
    expect(await workersWokenBy(enqueue)).toEqual(["w"]);
    expect(await workersWokenBy(enqueue)).toEqual([]);
    vi.advanceTimersByTime(1);
    expect(await workersWokenBy(enqueue)).toEqual(["w"]);
    // Finding an idle worker is not cached, so every enqueue checks again.
    expect(await workersWokenBy(enqueue)).toEqual(["w"]);
  });

  test("also skips the check for idle workers for jobs with an idempotency key", async () => {
    expect(await workersWokenBy(enqueueMethods["enqueue with a key"]())).toEqual([]);
    await registerWorkers({ id: "w" });
    const another = (tx: Tx) => queue.enqueue(tx, "keyed", { id: "another" });
    expect(await workersWokenBy(another)).toEqual([]);
    vi.advanceTimersByTime(100);
    expect(await workersWokenBy((tx) => queue.enqueue(tx, "keyed", { id: "a third" }))).toEqual([
      "w",
    ]);
  });

  test("sends a separate NOTIFY to a newly idle worker if the cache expires during the insert", async () => {
    expect(await workersWokenBy(enqueue)).toEqual([]);
    await registerWorkers({ id: "w" });
    const woken = workersWokenBy(async (tx) => {
      const pending = enqueue(tx);
      vi.advanceTimersByTime(100);
      await pending;
    });
    expect(await woken).toEqual(["w"]);
    const { rows } = await fixture.database.pool.query("select max(id) as id from queue_jobs");
    expect(notifications).toEqual([`w ${rows[0]?.id} default`]);
  });

  test.each<[string, (tx: Tx) => Promise<unknown>]>([
    ["of another queue", (tx) => enqueueMethods.enqueue({ queue: "others" })(tx)],
    ["with another name", (tx) => enqueueMethods["enqueue with a key"]()(tx)],
    ["that is due later", (tx) => enqueueMethods.enqueue({ delay: { milliseconds: 1 } })(tx)],
    ["in a batch", (tx) => enqueueMethods.enqueueMany()(tx)],
    ["from enqueueNow", () => queue.enqueueNow(fixture.db, "report", { id: "a" })],
  ])("still checks for idle workers for a job %s", async (_, other) => {
    expect(await workersWokenBy(enqueue)).toEqual([]);
    await registerWorkers({ id: "w", queues: ["default", "others"] });
    await fixture.db.transaction(other);
    await listener.query("select 1");
    expect(notifications).toHaveLength(1);
  });

  test("still checks for idle workers for a job with an ordering key or in a limited queue", async () => {
    const note = defineJob({
      payload: z.object({ key: z.string().nullable() }),
      orderingKey: ({ key }) => key,
    });
    const own = createQueue({
      jobs: defineJobs({ note, limited: { ...note, queue: "limited" } }),
      limits: { limited: { running: 1 } },
    });
    const enqueueNote = (key: string | null) => (tx: Tx) => own.enqueue(tx, "note", { key });
    const enqueueLimited = (tx: Tx) => own.enqueue(tx, "limited", { key: null });
    await workersWokenBy(enqueueNote(null));
    await workersWokenBy(enqueueLimited);
    await registerWorkers({ id: "w", queues: ["default", "limited"], names: ["note", "limited"] });
    expect(await workersWokenBy(enqueueNote(null))).toEqual([]);
    expect(await workersWokenBy(enqueueNote("a"))).toEqual(["w"]);
    expect(await workersWokenBy(enqueueLimited)).toEqual(["w"]);
  });

  test("still checks for idle workers through a different Drizzle instance", async () => {
    expect(await workersWokenBy(enqueue)).toEqual([]);
    await registerWorkers({ id: "w" });
    const another = drizzle(fixture.database.pool);
    await another.transaction((tx) => queue.enqueue(tx, "report", { id: "a" }));
    await listener.query("select 1");
    expect(notifications).toHaveLength(1);
  });

  test("checks for idle workers again after a system suspend or a backward clock jump", async () => {
    const date = Date.now();
    expect(await workersWokenBy(enqueue)).toEqual([]);
    await registerWorkers({ id: "w" });
    vi.setSystemTime(date + 100);
    expect(await workersWokenBy(enqueue)).toEqual(["w"]);
    vi.setSystemTime(date - 1);
    expect(await workersWokenBy(enqueue)).toEqual(["w"]);
  });

  test.each(["repeatable read", "serializable"] as const)(
    "does not cache a result from a %s transaction, whose snapshot may be stale",
    async (isolationLevel) => {
      await fixture.db.transaction((tx) => enqueue(tx), { isolationLevel });
      await registerWorkers({ id: "w" });
      expect(await workersWokenBy(enqueue)).toEqual(["w"]);
    },
  );
});
