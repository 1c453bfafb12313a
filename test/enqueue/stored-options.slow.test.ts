import { drizzle } from "drizzle-orm/node-postgres";
import {
  createQueue,
  defineJob,
  type EnqueueOptions,
  FailJob,
  type JobDefinition,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerContext } from "drizzle-queue/worker";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

// Tests every job option on every path that creates a job. Add a new option to `CASES` and a new
// path to `ENQUEUE_PATHS`.

/** Accepts the payloads of an enqueue, a schedule occurrence and a `whenFailed` follow-up. */
const payload = z.looseObject({ at: z.string().optional(), id: z.number().optional() });
const PAYLOAD = { at: "2030-01-01T00:00:00.000Z" };
const HOUR_MS = 3_600_000;
const debounce = { delay: { hours: 1 }, maxDelay: { hours: 5 } };
const startWithin = { hours: 2 };

interface Case {
  readonly definition?: Partial<Parameters<typeof defineJob<typeof payload>>[0]>;
  readonly options?: EnqueueOptions;
  /** The equivalent arguments of the SQL enqueue function. */
  readonly sql: string;
  /** The expected columns that differ from `PLAIN_ROW`. */
  readonly row: object;
}

const PLAIN_ROW = {
  queue: "default",
  priority: 5,
  max_attempts: 10,
  idempotency_key: null,
  hash_bytes: null,
  keep_key_ms: null,
  ordering_key: null,
  holds_key: null,
  sequence_number: null,
  fair_key: null,
  is_in_line: null,
  due_in_hours: 0,
  start_within_hours: null,
  finish_within_hours: null,
  tags: null,
  is_new_payload: true,
};
const KEYED_ROW = { idempotency_key: expect.stringMatching(/^key of /), hash_bytes: 32 };
const DEBOUNCED_ROW = { hash_bytes: 0, due_in_hours: 1 };
const SQL_DELAYS = "delay => '1 hour', max_delay => '5 hours'";
const idempotencyKey = ({ at, id }: z.output<typeof payload>) => `key of ${at ?? id}`;
const SQL_KEY = `idempotency_key => 'key of ${PAYLOAD.at}'`;
const LIMITED = { queue: "limited", limitKey: () => "tenant" };
const SQL_LIMITED = "queue => 'limited', limit_key => 'tenant'";
const LIMITED_ROW = { queue: "limited", fair_key: "tenant", is_in_line: true };

const tags = ({ at }: z.output<typeof payload>) =>
  at === "old" ? { old: 1 } : { tenant: "acme", order: 7 };
const TAGGED_ROW = { tags: { tenant: "acme", order: "7" } };

const CASES: Readonly<Record<string, Case>> = {
  plain: { sql: "run_at => null", row: {} },
  settings: {
    definition: { queue: "own", priority: 2, maxAttempts: 3 },
    sql: "'own', 2, 3",
    row: { queue: "own", priority: 2, max_attempts: 3 },
  },
  idempotencyKey: { definition: { idempotencyKey }, sql: SQL_KEY, row: KEYED_ROW },
  uniqueForATime: {
    definition: { idempotencyKey, keepKey: { minutes: 1 } },
    sql: `${SQL_KEY}, keep_key => '1 minute'`,
    row: { ...KEYED_ROW, keep_key_ms: 60_000 },
  },
  orderingKey: {
    definition: { orderingKey: () => "a" },
    sql: "ordering_key => 'a'",
    row: { ordering_key: "a" },
  },
  holdKeyWhenFailed: {
    definition: { orderingKey: () => "b", holdKeyWhenFailed: true },
    sql: "ordering_key => 'b', hold_key_when_failed => true",
    row: { ordering_key: "b", holds_key: true },
  },
  sequenceNumber: {
    definition: { orderingKey: () => "c", sequenceNumber: () => 0 },
    sql: "ordering_key => 'c', sequence_number => 0",
    row: { ordering_key: "c", sequence_number: 0 },
  },
  limitKey: { definition: LIMITED, sql: SQL_LIMITED, row: LIMITED_ROW },
  noLimitKey: {
    definition: { queue: "limited" },
    sql: "queue => 'limited'",
    row: { ...LIMITED_ROW, fair_key: null },
  },
  allKeys: {
    definition: { ...LIMITED, idempotencyKey, orderingKey: () => "d", sequenceNumber: () => 7 },
    sql: `${SQL_LIMITED}, ${SQL_KEY}, ordering_key => 'd', sequence_number => 7`,
    row: { ...LIMITED_ROW, ...KEYED_ROW, ordering_key: "d", sequence_number: 7 },
  },
  debounceFirst: {
    definition: { orderingKey: () => "e", debounce },
    sql: `ordering_key => 'e', ${SQL_DELAYS}`,
    row: { ...DEBOUNCED_ROW, ordering_key: "e" },
  },
  debounceCancelling: {
    definition: { orderingKey: () => "i", debounce: { ...debounce, cancelsRunning: true } },
    sql: `ordering_key => 'i', ${SQL_DELAYS}, cancels_running => true`,
    row: { ...DEBOUNCED_ROW, ordering_key: "i" },
  },
  debounceAgain: {
    definition: { orderingKey: () => "f", debounce, priority: 1 },
    sql: `ordering_key => 'f', ${SQL_DELAYS}, priority => 1`,
    row: { ...DEBOUNCED_ROW, ordering_key: "f", priority: 1 },
  },
  debounceAgainWithLimitKey: {
    definition: { ...LIMITED, orderingKey: () => "g", debounce },
    sql: `${SQL_LIMITED}, ordering_key => 'g', ${SQL_DELAYS}`,
    row: { ...LIMITED_ROW, ...DEBOUNCED_ROW, ordering_key: "g", is_in_line: false },
  },
  expiring: { definition: { startWithin }, sql: "", row: { start_within_hours: 2 } },
  expiringWhole: {
    definition: { finishWithin: { hours: 3 } },
    sql: "",
    row: { finish_within_hours: 3 },
  },
  debounceAgainExpiringWhole: {
    definition: { orderingKey: () => "whole", debounce, finishWithin: { hours: 3 } },
    sql: "",
    row: { ...DEBOUNCED_ROW, ordering_key: "whole", finish_within_hours: 3 },
  },
  debounceAgainExpiring: {
    definition: { orderingKey: () => "h", debounce, startWithin },
    sql: "",
    row: { ...DEBOUNCED_ROW, ordering_key: "h", start_within_hours: 2 },
  },
  timeExpiring: {
    definition: { startWithin },
    options: { delay: { milliseconds: HOUR_MS } },
    sql: "",
    row: { due_in_hours: 1, start_within_hours: 2 },
  },
  tags: { definition: { tags }, sql: "run_at => null", row: TAGGED_ROW },
  debounceAgainWithTags: {
    definition: { orderingKey: () => "tagged", debounce, tags },
    sql: `ordering_key => 'tagged', ${SQL_DELAYS}`,
    row: { ...DEBOUNCED_ROW, ...TAGGED_ROW, ordering_key: "tagged" },
  },
  callSettings: {
    options: { queue: "other", priority: 0, maxAttempts: 1 },
    sql: "'other', 0, 1",
    row: { queue: "other", priority: 0, max_attempts: 1 },
  },
  callWithoutKey: {
    definition: { idempotencyKey },
    options: { idempotencyKey: null },
    sql: "idempotency_key => null",
    row: {},
  },
  timeDelayMs: {
    definition: LIMITED,
    options: { delay: { milliseconds: 2 * HOUR_MS } },
    sql: `${SQL_LIMITED}, run_at => now() + interval '2 hours'`,
    row: { ...LIMITED_ROW, due_in_hours: 2, is_in_line: false },
  },
  timeRunAt: {
    options: { runAt: new Date(Date.now() + 3 * HOUR_MS) },
    sql: "run_at => now() + interval '3 hours'",
    row: { due_in_hours: 3 },
  },
};
const CASE_NAMES = Object.keys(CASES);
const getOptions = (name: string): EnqueueOptions => CASES[name]?.options ?? {};

const jobs: Record<string, JobDefinition<typeof payload, undefined, undefined>> = {};
for (const [name, { definition }] of Object.entries(CASES)) {
  jobs[name] = defineJob({ payload, ...definition } as { payload: typeof payload });
  jobs[`before ${name}`] = defineJob({ payload, whenFailed: name as never });
}
const queue = createQueue({ jobs, limits: { limited: { perKey: { running: 1 } } } });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.pool.query(enqueueFunctionSql(queue.tables, 1_000));
});
afterAll(() => fixture.close());

const readRows = (name: string) =>
  fixture.rows(
    `select queue, priority, max_attempts, idempotency_key, length(input_hash) as hash_bytes, ordering_key, holds_key,
       keep_key_ms::int, sequence_number::int, fair_key, available_at <= line_checked_at as is_in_line,
       round(extract(epoch from available_at - now()) / 3600)::int as due_in_hours,
       round(extract(epoch from start_by - available_at) / 3600)::int as start_within_hours,
       round(extract(epoch from finish_by - available_at) / 3600)::int as finish_within_hours,
       tags, payload <> '{"at": "old"}' as is_new_payload
     from queue_jobs where name = $1 order by id`,
    [name],
  );

const waitForJobs = (names: readonly string[]) =>
  waitUntil("all jobs exist", async () => {
    const existing = await fixture.rows(
      `select name from queue_jobs where payload <> '{"at": "old"}'`,
    );
    return names.every((name) => existing.some((row) => row["name"] === name));
  });

const forEachName =
  (enqueue: (name: string) => PromiseLike<unknown>) => async (names: readonly string[]) => {
    for (const name of names) await enqueue(name);
  };

type Context = HandlerContext<JobDefinition, string, never, typeof jobs>;

/** For each name, runs a helper job whose handler causes the named job to be enqueued. */
const enqueueFromHandler =
  (handle: (context: Context, name: string) => unknown) => async (names: readonly string[]) => {
    const only = names.map((name) => `before ${name}`);
    await forEachName((name) => queue.enqueueNow(fixture.db, name, PAYLOAD))(only);
    const handlers = Object.fromEntries(
      names.map((name) => [`before ${name}`, (context: Context) => handle(context, name)]),
    );
    const instrumentation = fixture.spy.listener;
    await using worker = createWorker({
      queue,
      db: fixture.db,
      only,
      handlers,
      instrumentation,
    } as never);
    await worker.start();
    await waitForJobs(names);
  };

async function runScheduler(names: readonly string[], options: object): Promise<void> {
  const instrumentation = fixture.spy.listener;
  await using scheduler = createScheduler({
    queue,
    db: fixture.db,
    instrumentation,
    ...options,
  } as never);
  await scheduler.start();
  await waitForJobs(names);
}

const EACH_SECOND = "* * * * * *";

interface EnqueuePath {
  readonly createJobs: (names: readonly string[]) => Promise<unknown>;
  /** Matches the cases that this path cannot express or rejects. */
  readonly unsupportedCases?: RegExp;
  /** Whether this path may enqueue a job more than once. */
  readonly mayRepeat?: true;
}

const ENQUEUE_PATHS: Readonly<Record<string, EnqueuePath>> = {
  enqueue: {
    createJobs: forEachName((name) =>
      fixture.db.transaction((tx) => queue.enqueue(tx, name, PAYLOAD, getOptions(name))),
    ),
  },
  enqueueNow: {
    createJobs: forEachName((name) =>
      queue.enqueueNow(fixture.db, name, PAYLOAD, getOptions(name)),
    ),
  },
  enqueueMany: {
    createJobs: (names) =>
      fixture.db.transaction((tx) =>
        queue.enqueueMany(
          tx,
          names.map((name) => ({ name, payload: PAYLOAD, options: getOptions(name) })),
        ),
      ),
  },
  enqueueInBatch: {
    createJobs: forEachName((name) => {
      const db = Object.assign(drizzle(fixture.pool), { batch: () => undefined });
      return queue.enqueueInBatch(db, name, PAYLOAD, getOptions(name));
    }),
  },
  "a follow-up": {
    unsupportedCases: /^(call|time)/,
    createJobs: enqueueFromHandler(() => {
      throw new FailJob("Now the follow-up.");
    }),
  },
  "the child of a step": {
    unsupportedCases: /^debounce/,
    createJobs: enqueueFromHandler(({ step }, name) => step.job(name, PAYLOAD, getOptions(name))),
  },
  "a schedule": {
    unsupportedCases: /^time/,
    mayRepeat: true,
    createJobs(names) {
      const schedule = (job: string) => ({
        job,
        cron: EACH_SECOND,
        payload: ({ dueAt }: { dueAt: Date }) => ({ at: dueAt.toISOString() }),
        options: getOptions(job),
      });
      const schedules = Object.fromEntries(names.map((name) => [name, schedule(name)]));
      return runScheduler(names, { schedules });
    },
  },
  "a user schedule": {
    unsupportedCases: /^time/,
    mayRepeat: true,
    async createJobs(names) {
      await fixture.db.transaction(async (tx) => {
        for (const name of names) {
          const settings = {
            key: "k",
            cron: EACH_SECOND,
            dueAtField: "at",
            options: getOptions(name),
          };
          await queue.schedule(tx, name, PAYLOAD, settings as never);
        }
      });
      await runScheduler(names, { schedules: {}, userSchedules: true });
    },
  },
  SQL: {
    unsupportedCases: /expiring/i,
    async createJobs(names) {
      await fixture.rows("insert into queue_limits (queue, max_per_key) values ('limited', 1)");
      for (const name of names) {
        const functionName = name.startsWith("debounce")
          ? "queue_debounce"
          : `queue_enqueue${name.startsWith("unique") ? "_unique" : ""}`;
        await fixture.rows(`select ${functionName}($1, $2, ${CASES[name]?.sql})`, [name, PAYLOAD]);
      }
      await fixture.rows("select queue_tag(id, $1) from queue_jobs where name ilike '%tags'", [
        tags(PAYLOAD),
      ]);
    },
  },
};

describe.for(Object.keys(ENQUEUE_PATHS))("jobs created by %s", (path) => {
  const { createJobs, unsupportedCases, mayRepeat } = ENQUEUE_PATHS[path] as EnqueuePath;
  const names = CASE_NAMES.filter((name) => !unsupportedCases?.test(name));

  beforeAll(async () => {
    await fixture.clear();
    for (const name of names.filter((name) => name.startsWith("debounceAgain")))
      await queue.enqueueNow(
        fixture.db,
        name,
        { at: "old" },
        { delay: { milliseconds: 3 * HOUR_MS }, priority: 9 },
      );
    await createJobs(names);
  });

  test.for(names)("writes the expected row for a job with these options: %s", async (name) => {
    const rows = await readRows(name);
    const counted = mayRepeat && !name.startsWith("debounce") ? rows.slice(0, 1) : rows;
    expect(counted).toEqual([{ ...PLAIN_ROW, ...CASES[name]?.row }]);
  });

  test("findJobs finds the jobs by their tags", async () => {
    const found = await createAdmin({ queue }).findJobs(fixture.db, TAGGED_ROW);
    expect(new Set(found.map(({ name }) => name))).toEqual(
      new Set(names.filter((name) => /tags$/i.test(name))),
    );
  });

  test("a later enqueueNow with the same idempotency key and payload returns the existing job", async () => {
    const [job] = await fixture.rows(
      "select id::int, payload from queue_jobs where name = 'idempotencyKey'",
    );
    const again = await queue.enqueueNow(fixture.db, "idempotencyKey", job?.["payload"]);
    expect(again).toMatchObject({ id: job?.["id"], created: false });
  });
});

test.for(CASE_NAMES)(
  "runHandler gives a handler the same job metadata as a real worker (options: %s)",
  async (name) => {
    const received: unknown[] = [];
    const handlers = { [name]: ({ job }: Context) => void received.push(job) };
    await runHandler({
      queue,
      handlers,
      name,
      payload: PAYLOAD,
      options: getOptions(name),
    } as never);
    const row = { ...PLAIN_ROW, ...CASES[name]?.row };
    expect(received).toMatchObject([
      {
        queue: row.queue,
        priority: row.priority,
        maxAttempts: row.max_attempts,
        idempotencyKey: row.idempotency_key,
      },
    ]);
  },
);
