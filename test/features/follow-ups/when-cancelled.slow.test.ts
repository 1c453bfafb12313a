import { drizzle } from "drizzle-orm/node-postgres";
import {
  cancelledJob,
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  type PayloadOutput,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, type defineHandlers, type WorkerSettings } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import type { Row, Statement } from "../../../src/db/executor.js";
import { findCancelled } from "../../../src/features/follow-ups/cancelled-sql.js";
import { getCliPath, runCommand } from "../../cli/command-line.js";
import {
  createGate,
  type Fixture,
  openFixture,
  waitUntilRegistered,
} from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.string();
const result = z.unknown();
/** Uses the payload's prefix as the ordering key: "ada: fee" has the key "ada". */
const orderingKey = (text: string): string | null => /^(\w+):/.exec(text)?.[1] ?? null;
const settings = { payload, result, orderingKey, backoff: { minutes: 1 } };
const queue = createQueue({
  jobs: defineJobs({
    trip: defineJob({ ...settings, earlierNames: ["tour"], whenCancelled: "undo" }),
    quick: defineJob({ ...settings, lease: { milliseconds: 1_500 }, whenCancelled: "undo" }),
    plain: defineJob(settings),
    keyed: defineJob({ ...settings, idempotencyKey: (text) => text }),
    undo: defineJob({ payload: cancelledJob(payload), queue: "undoing" }),
  }),
});
/** The same app before `whenCancelled` was added. */
const previousQueue = createQueue({ jobs: defineJobs({ trip: defineJob(settings) }) });
const admin = createAdmin({ queue });

type Handlers = Parameters<
  typeof defineHandlers<typeof queue.jobs, Fixture["db"], typeof queue.messages>
>[2];
type Context = Parameters<Extract<Handlers["trip"], (context: never) => unknown>>[0];
type Flow = (context: Pick<Context, "payload" | "step" | "signal">) => unknown;

let fixture: Fixture;
let undone: PayloadOutput<typeof queue.jobs.undo>[];
/** Handler bodies, keyed by job payload. */
let flows: Record<string, Flow>;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => {
  undone = [];
  flows = {
    async sleeps({ step }) {
      await step("hotel", () => ({ booking: 7 }));
      await step("mail", () => undefined);
      await step.sleep("a week", { days: 7 });
      await step("never", () => 0);
    },
  };
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const flow: Flow = (context) => flows[context.payload]?.(context);
const handlers = {
  trip: flow,
  quick: flow,
  plain: flow,
  keyed: flow,
  undo: ({ payload: cancelled }) => void undone.push(cancelled),
} satisfies Handlers;
const drain = () => drainJobs({ queue, db: fixture.db, handlers });
const enqueue = async (text: string, name: "trip" | "quick" | "plain" = "trip") =>
  (await queue.enqueueNow(fixture.db, name as "trip", text)).id;
const undoneIds = () => undone.map(({ id }) => id).toSorted((a, b) => a - b);
const countFollowUps = async () =>
  (await fixture.rows("select from queue_jobs where name = 'undo'")).length;

async function start(overrides: WorkerSettings = {}) {
  const instrumentation = fixture.spy.listener;
  const worker = createWorker({ queue, db: fixture.db, handlers, instrumentation, ...overrides });
  await worker.start();
  return worker;
}

/** Enqueues a job that runs two steps and then sleeps, and cancels it during the sleep. */
async function cancelSleeper(): Promise<number> {
  const id = await enqueue("sleeps");
  await drain();
  expect(await admin.cancel(fixture.db, id)).toBe("cancelled");
  return id;
}

describe("whenCancelled", () => {
  test("enqueues one whenCancelled job, which lists the completed steps", async () => {
    const id = await cancelSleeper();
    await drain();
    await drain();
    expect(undone).toEqual([
      {
        id,
        name: "trip",
        payload: "sleeps",
        hasStarted: true,
        isReplaced: false,
        steps: [{ name: "hotel", value: { booking: 7 } }, { name: "mail" }],
        otherChildren: [],
      },
    ]);
  });

  test("enqueues the whenCancelled job of a job that was cancelled before any worker ran", async () => {
    const ids = [await enqueue("ada: first"), await enqueue("ada: blocked")];
    await fixture.rows("update queue_jobs set name = 'tour' where id = $1", [ids[0]]);
    await admin.pauseQueue(fixture.db, "default");
    await runCommand(["cancel", ...ids.map(String)], { databaseUrl: fixture.url });
    await drain();
    const neverStarted = { name: "trip", hasStarted: false, steps: [] };
    expect(undone).toMatchObject([neverStarted, neverStarted]);
    expect(undoneIds()).toEqual(ids);
  });

  test("runs only for jobs that have the option and were unfinished when cancelled", async () => {
    flows["errors"] = () => Promise.reject(new Error("not now"));
    flows["fails"] = () => Promise.reject(new FailJob("never"));
    const retry = await enqueue("errors");
    const others = [
      await enqueue("done"),
      await enqueue("fails"),
      await enqueue("errors", "plain"),
    ];
    await drain();
    const [lost, cancelRequested] = [await enqueue("lost"), await enqueue("asked")];
    await fixture.rows(
      `update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'gone', lease_until = now(),
        cancel_requested_at = case when id = $2 then now() end where id in ($1, $2)`,
      [lost, cancelRequested],
    );
    await admin.cancelMany(fixture.db, [retry, lost, ...others]);
    await drain();
    expect(undoneIds()).toEqual([retry, lost, cancelRequested]);
  });

  test("enqueues a new whenCancelled job for each cancel after a requeue, including a cancel by raw SQL", async () => {
    const id = await cancelSleeper();
    await drain();
    await admin.requeue(fixture.db, id);
    await fixture.rows(
      "update queue_jobs set status = 'cancelled', outcome = 'cancelled', finished_at = now() where id = $1",
      [id],
    );
    await drain();
    // Requeue the job the way 0.2.0 does.
    await fixture.rows(
      "update queue_jobs set status = 'queued', outcome = null, finished_at = null, cancel_requested_at = null where id = $1",
      [id],
    );
    await admin.cancel(fixture.db, id);
    await drain();
    expect(undoneIds()).toEqual([id, id, id]);
  });

  test("three concurrent workers enqueue exactly one whenCancelled job per cancelled job", async () => {
    const rows = await fixture.rows<{ id: number }>(
      `insert into queue_jobs (queue, name, payload, available_at)
        select 'default', 'trip', '"many"', now() + interval '1 day' from generate_series(1, 90) returning id::int`,
    );
    const ids = rows.map(({ id }) => id);
    const workers = await Promise.all(
      [1, 2, 3].map(() => start({ pollInterval: { milliseconds: 20 } })),
    );
    await admin.cancelMany(fixture.db, ids);
    await waitUntil("all follow-ups have run", () => undone.length >= ids.length);
    await Promise.all(workers.map((worker) => worker.stop()));
    expect(await countFollowUps()).toBe(ids.length);
    expect(undoneIds()).toEqual(ids);
  });

  test("tells the whenCancelled job which child jobs completed and which did not", async () => {
    flows["flight"] = () => "LH 1";
    flows["car"] = () => "red";
    flows["parent"] = async ({ step }) => {
      await step.job("plain", "flight", { as: "flight" });
      await Promise.all([
        step.jobs("plain", ["sleeps"], { as: "tours" }),
        step.job("quick", "car", { as: "car", delay: { minutes: 1 } }),
      ]);
    };
    const id = await enqueue("parent");
    await drain();
    const [tour, car] = await fixture.rows<{ id: number }>(
      "select id::int from queue_jobs where parent_id is not null and finished_at is null order by name",
    );
    // Complete the "car" child without letting the parent run again.
    await admin.runNow(fixture.db, car?.id ?? 0);
    await drainJobs({ queue, db: fixture.db, handlers, only: ["quick"] });
    await admin.cancel(fixture.db, id);
    await drain();
    expect(undone).toMatchObject([{ id, otherChildren: [tour?.id] }]);
    expect(undone[0]?.steps).toEqual([
      { name: "flight", results: ["LH 1"] },
      { name: "car", results: ["red"] },
    ]);
  });

  test("runs once per cancelled child job when the parent is requeued from scratch", async () => {
    flows["parent"] = ({ step }) => step.jobs("trip", ["sleeps", "sleeps"]);
    const parent = await enqueue("parent", "plain");
    await drain();
    const [first, second] = [parent + 1, parent + 2];
    await admin.cancelMany(fixture.db, [parent, first]);
    await drain();
    expect(await admin.requeue(fixture.db, parent, { fromStart: true })).toBe("requeued");
    await drain();
    expect(undone).toMatchObject([
      { id: first, isReplaced: false },
      { id: second, isReplaced: true, steps: [{ name: "hotel" }, { name: "mail" }] },
    ]);
  });

  test("receives the original payload and steps if the job is cancelled just before step.restart", async () => {
    const id = await enqueue("restarts");
    flows["restarts"] = async ({ step }) => {
      await step("hotel", () => 7);
      await admin.cancel(fixture.db, id);
      return step.restart("next round");
    };
    await drain();
    await drain();
    expect(undone).toMatchObject([{ payload: "restarts", steps: [{ name: "hotel", value: 7 }] }]);
  });

  test("omits the largest step results from the whenCancelled payload if they total more than 1 MiB", async () => {
    const id = await cancelSleeper();
    await fixture.rows(
      `insert into queue_steps (job_id, kind, name, position, ended_at, value)
        select $1, 'step', name, position, now(), to_jsonb(repeat('x', length))
        from (values ('larger', 10, 700000), ('large', 11, 600000)) as step (name, position, length)`,
      [id],
    );
    await drain();
    expect(undone[0]?.steps).toEqual([
      { name: "hotel", value: { booking: 7 } },
      { name: "mail" },
      { name: "larger", isTooLarge: true },
      { name: "large", value: "x".repeat(600_000) },
    ]);
  });

  test("enqueues no whenCancelled job for jobs cancelled before whenCancelled was deployed", async () => {
    const [started, old, open] = [await enqueue("a"), await enqueue("b"), await enqueue("c")];
    const trip = () => Promise.reject(new Error("not now"));
    await admin.cancel(fixture.db, old);
    await fixture.rows(
      "update queue_jobs set finished_at = now() - interval '2 hours' where id = $1",
      [old],
    );
    await drainJobs({ queue: previousQueue, db: fixture.db, handlers: { trip } });
    await admin.cancel(fixture.db, started);
    expect(await fixture.rows("select from queue_processed_keys")).toEqual([]);
    await drain();
    await admin.cancel(fixture.db, open);
    await drain();
    expect(undoneIds()).toEqual([open]);
  });

  test("a worker with no whenCancelled configured does not prune a job that still needs its whenCancelled job", async () => {
    const id = await cancelSleeper();
    const other = await enqueue("other", "plain");
    await admin.cancel(fixture.db, other);
    const prune = () =>
      createDrain({
        queue: previousQueue,
        db: fixture.db,
        handlers: { trip: () => undefined },
        maxDuration: { seconds: 20 },
        retention: { done: "journal", cancelled: { days: 1e-9 } },
      }).now();
    await prune();
    expect(await fixture.job(other)).toBeUndefined();
    await drain();
    expect(undone).toMatchObject([{ id, steps: [{ name: "hotel" }, { name: "mail" }] }]);
    await prune();
    expect(await fixture.job(id)).toBeUndefined();
  });

  test("retries a whenCancelled job that the database rejects, without blocking other whenCancelled jobs", async () => {
    const ids = [await enqueue("refused"), await enqueue("taken")];
    await admin.cancelMany(fixture.db, ids);
    await fixture.rows(
      "alter table queue_jobs add constraint no_undo check (payload ->> 'payload' <> 'refused')",
    );
    const worker = await start();
    await fixture.spy.next(
      "statement.errored",
      ({ statement }) => statement === "follow up cancelled jobs",
    );
    expect(await countFollowUps()).toBe(1);
    await fixture.rows("alter table queue_jobs drop constraint no_undo");
    await waitUntil("both follow-ups have run", () => undone.length === 2);
    await worker.stop();
    expect(undoneIds()).toEqual(ids);
  });
});

describe("requeueing a cancelled job", () => {
  test("requeueMany skips a job if a whenCancelled job was already enqueued for it or its child", async () => {
    flows["parent"] = ({ step }) => step.job("trip", "sleeps");
    const parent = await enqueue("parent", "plain");
    const [alone, plain] = [await cancelSleeper(), await enqueue("later", "plain")];
    await admin.cancelMany(fixture.db, [parent, alone + 1, plain]);
    await drain();
    const note = expect.stringContaining("triggered a follow-up");
    expect(await admin.requeueMany(fixture.db, [parent, alone, plain])).toMatchObject([
      { answer: "gave_up", note },
      { answer: "gave_up", note },
      { answer: "requeued" },
    ]);
    expect(await admin.requeueMany(fixture.db, [alone], { fromStart: true })).toMatchObject([
      { answer: "requeued" },
    ]);
  });

  test("enqueues no whenCancelled job if the job is requeued before a worker sees the cancel", async () => {
    const id = await cancelSleeper();
    expect(await admin.requeueMany(fixture.db, [id])).toMatchObject([{ answer: "requeued" }]);
    await drain();
    expect(undone).toEqual([]);
  });

  test("a requeue from scratch returns busy until the whenCancelled job has been enqueued", async () => {
    const id = await cancelSleeper();
    expect(await admin.requeue(fixture.db, id, { fromStart: true })).toBe("busy");
    expect(await admin.requeue(fixture.db, id, { from: "mail" })).toBe("busy");
    await drain();
    expect(await admin.requeue(fixture.db, id, { fromStart: true })).toBe("requeued");
    expect(undone).toMatchObject([{ id, steps: [{ name: "hotel" }, { name: "mail" }] }]);
  });

  test("a requeue from scratch is rejected if a completed child job has used up its idempotency key", async () => {
    flows["parent"] = async ({ step }) => {
      await step.job("keyed", "flight");
      await step.sleep("a week", { days: 7 });
    };
    const id = await enqueue("parent");
    await drain();
    await admin.cancel(fixture.db, id);
    await drain();
    expect(await admin.requeue(fixture.db, id, { fromStart: true })).toBe("keys_taken");
  });
});

test.each([
  ["save_cancel_hooks", "loses its response"],
  ["find_cancelled", "loses its response"],
  ["read_follow_up_steps", "loses its response"],
  ["follow_up_cancelled", "never arrives"],
  ["follow_up_cancelled", "loses its response"],
])(
  "enqueues exactly one whenCancelled job despite a dropped connection (%s %s)",
  async (statement, fault) => {
    const id = await cancelSleeper();
    await fixture.rows("update queue_processed_keys set expires_at = now() + interval '1 day'");
    const proxy = await createTcpProxy(fixture.url);
    let connectionId: number | undefined;
    let isCut = false;
    proxy.intercept((chunk, direction, connection) => {
      const isTarget = direction === "toServer" && chunk.includes(`drizzle_queue_${statement}`);
      if (isTarget) connectionId ??= connection.id;
      const shouldCut = fault === "never arrives" ? isTarget : direction === "toClient";
      if (isCut || !shouldCut || connectionId !== connection.id) return "pass";
      isCut = true;
      connection.cut();
      return "drop";
    });
    const pool = new pg.Pool({ connectionString: proxy.url });
    const { listener: instrumentation } = fixture.spy;
    const db = drizzle(pool);
    const worker = createWorker({
      queue,
      db,
      handlers,
      instrumentation,
      pollInterval: { milliseconds: 20 },
    });
    await worker.start();
    await waitUntil("the follow-up is enqueued", async () => isCut && (await countFollowUps()) > 0);
    await worker.stop();
    await pool.end();
    await proxy.close();
    await drain();
    expect(
      await fixture.rows("select (payload -> 'id')::int as id from queue_jobs where name = 'undo'"),
    ).toEqual([{ id }]);
  },
);

test("a running job's whenCancelled job waits for the handler to return, and includes the step that was in flight", async () => {
  const [stepStarted, aborted, charged] = [createGate(), createGate(), createGate()];
  flows["runs"] = async ({ step }) => {
    await step("charge", async () => {
      stepStarted.open();
      await charged.opened;
      return "paid";
    });
    await step("never", () => 0);
  };
  flows["plain"] = async ({ signal }) => {
    signal.addEventListener("abort", aborted.open);
    await charged.opened;
  };
  const ids = [await enqueue("plain", "quick"), await enqueue("runs", "quick")];
  const worker = await start({ pollInterval: { minutes: 1 } });
  await stepStarted.opened;
  await admin.cancelMany(fixture.db, ids);
  await aborted.opened;
  const renewals = fixture.spy.all("leases.renewed").length;
  await waitUntil(
    "the leases are renewed again",
    () => fixture.spy.all("leases.renewed").length > renewals,
  );
  expect(await countFollowUps()).toBe(0);
  charged.open();
  await waitUntil("both follow-ups have run", () => undone.length === 2);
  await worker.stop();
  expect(undone.toSorted((a, b) => a.id - b.id).map(({ steps }) => steps)).toEqual([
    [],
    [{ name: "charge", value: "paid" }],
  ]);
});

test("a drain enqueues a cancelled job's whenCancelled job even if nothing else is due", async () => {
  const id = await enqueue("sleeps");
  const run = createDrain({ queue, db: fixture.db, handlers, maxDuration: { seconds: 20 } });
  await run.now();
  await admin.cancel(fixture.db, id);
  expect(await run.now()).toMatchObject({ done: 1, nextDueAt: null });
  expect(undoneIds()).toEqual([id]);
});

test("cancel sends a notification only if the job has whenCancelled", async () => {
  const later = { delay: { days: 1 } };
  const plain = await queue.enqueueNow(fixture.db, "plain", "later", later);
  const trip = await queue.enqueueNow(fixture.db, "trip", "later", later);
  await using _worker = await start();
  await waitUntilRegistered(fixture);
  const client = new pg.Client(fixture.url);
  const notifications: unknown[] = [];
  client.on("notification", ({ payload: text }) => notifications.push(text));
  await client.connect();
  await client.query(`listen ${pg.escapeIdentifier(queue.tables.channel)}`);
  for (const { id } of [plain, trip]) {
    await admin.cancel(fixture.db, id);
    await client.query("select pg_notify($1, 'next')", [queue.tables.channel]);
  }
  await client.end();
  expect(notifications.filter((text) => text === "cancelled" || text === "next")).toEqual([
    "next",
    "cancelled",
    "next",
  ]);
});

test("the query for cancelled jobs does not read jobs that need no whenCancelled job", async () => {
  await drain();
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, followed_up_at)
      select 'default', name, '""', 'cancelled', 'cancelled', now(), followed_up_at
      from generate_series(1, 5000), (values ('trip', now()), ('trip', now()), ('plain', null)) as job (name, followed_up_at);
    analyze queue_jobs`,
  );
  const client = new pg.Client(fixture.url);
  await client.connect();
  await client.query(
    "set enable_seqscan = off; set jit = off; set plan_cache_mode = force_generic_plan",
  );
  let plan = "";
  const explain = async ({ text, values }: Statement): Promise<Row[]> => {
    const list = values.map((value) => pg.escapeLiteral(String(value))).join(", ");
    await client.query(`prepare search as ${text}`);
    plan = JSON.stringify((await client.query(`explain analyze execute search(${list})`)).rows);
    return [{ jobs: "[]" }];
  };
  await findCancelled({ run: explain }, queue.tables, ["trip", "quick"], []);
  await client.end();
  expect(plan).toContain("queue_jobs_cancelled_idx");
  expect(plan).not.toMatch(/Rows Removed by Filter: \d{3}/);
});

test("cancelling a job wakes a worker that has stopped polling", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "trip", "later", { delay: { days: 1 } });
  // The command must end before the worker's next poll, so build it first and await a long rest.
  await getCliPath();
  const worker = await start({ letDatabaseSleep: { seconds: 30 } });
  await fixture.spy.next("worker.resting", ({ forMs }) => forMs > 15_000);
  await runCommand(["cancel", String(id)], { databaseUrl: fixture.url });
  await waitUntil("the follow-up has run", () => undone.length === 1);
  await worker.stop();
  expect(fixture.spy.all("worker.awake").at(-1)).toMatchObject({ by: "notification" });
});
