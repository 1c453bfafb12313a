/** The enqueues that use the batch insert are prepared like a single one (ADR 0064). */
import { createQueue, defineJob } from "drizzle-queue";
import {
  afterAll,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import {
  hasPgBouncer,
  startPgBouncer,
  withoutPreparedStatements,
} from "../../support/pgbouncer.js";
import { queryRows } from "../../support/roles.js";
import { type Db, STACKS, type Stack, type Tx } from "./wrappers/stacks.js";

const payload = z.object({ key: z.string(), n: z.int() });
type Payload = z.infer<typeof payload>;
const key = (value: Payload): string => value.key;
const debounce = { key, delay: { hours: 1 }, maxDelay: { hours: 2 } };

const createAppQueue = (preparedStatements: boolean) =>
  createQueue({
    preparedStatements,
    messages: { changed: payload, edited: payload },
    limits: { capped: { waiting: { jobs: 9 } } },
    jobs: {
      plain: defineJob({ payload }),
      capped: defineJob({ payload, queue: "capped" }),
      keyed: defineJob({ payload, idempotencyKey: key }),
      debounced: defineJob({ payload, debounce, finishWithin: { hours: 1 } }),
      cancelling: defineJob({ payload, debounce: { key, cancelsRunning: true } }),
      open: defineJob({ payload, idempotencyKey: key, keepKey: "while open" }),
      kept: defineJob({ payload, idempotencyKey: key, keepKey: { minutes: 1 } }),
      subscriber: defineJob({ payload, on: "changed" }),
      debouncedSubscriber: defineJob({ payload, on: "edited", debounce }),
    },
  });

type Call = (queue: ReturnType<typeof createAppQueue>, tx: Tx, value: Payload) => Promise<unknown>;

const one =
  (name: "debounced" | "cancelling" | "open" | "kept"): Call =>
  (queue, tx, value) =>
    queue.enqueue(tx, name, value);

const many =
  (name: "plain" | "capped" | "keyed", length: number): Call =>
  (queue, tx, { key: prefix, n }) =>
    queue.enqueueMany(
      tx,
      Array.from({ length }, (_, at) => ({ name, payload: { key: `${prefix} ${at}`, n } })),
    );

const CALLS: Readonly<Record<string, Call>> = {
  "a debounced enqueue": one("debounced"),
  "an enqueue with cancelsRunning": one("cancelling"),
  'a "while open" enqueue': one("open"),
  "an enqueue with a keepKey duration": one("kept"),
  enqueueMany: many("plain", 2),
  "enqueueMany with keys": many("keyed", 2),
  "enqueueMany into a queue that fills up": many("capped", 1),
  send: (queue, tx, value) => queue.send(tx, "changed", value.key, value),
  "send with a key and a debounced subscriber": (queue, tx, value) =>
    queue.send(tx, "edited", value.key, value, { idempotencyKey: `${value.n}` }),
};

const CANCEL_RUNNING_JOBS = `update queue_jobs set status = 'running', started_at = now(), lease_version = 1,
  lease_until = now() + '1 hour', cancel_requested_at = now() where blockers = 0`;

const RUNS = `select coalesce(sum(generic_plans + custom_plans), 0)::int as prepared, coalesce(sum(generic_plans), 0)::int as unplanned
  from pg_prepared_statements where statement ~ '^...drizzle.queue:enqueue'`;

/** Makes 12 calls on one connection. From the seventh on, a prepared one can keep its plan. */
async function observe(
  database: TestDatabase,
  stack: Stack,
  call: Call,
  { url = database.url, preparedStatements = true } = {},
) {
  await database.pool.query("truncate queue_jobs, queue_messages restart identity cascade");
  const connection = { url, pglite: undefined, appName: "app", options: { max: 1 } };
  const { pool, end } = await stack.connect({ ...connection, settings: undefined });
  const logged: string[] = [];
  const config = {
    client: pool as never,
    logger: { logQuery: (text: string) => logged.push(text) },
  };
  const db = stack.drizzle(config) as Db;
  const queue = createAppQueue(preparedStatements);
  const results: unknown[] = [];
  const attempt = async (key: string, run = call, options?: Parameters<Db["transaction"]>[1]) => {
    const sent = db.transaction((tx) => run(queue, tx, { key, n: results.length }), options);
    results.push(await sent.catch((error: Error) => error.message));
  };
  try {
    for (const each of "abcdefg") await attempt(each);
    await attempt("a");
    await attempt("b", call, { isolationLevel: "repeatable read" });
    await attempt("h", (_, tx, value) => call(queue, tx, value).then(() => tx.rollback()));
    await database.pool.query(CANCEL_RUNNING_JOBS);
    await attempt("c");
    await attempt("c");
    const { rows } = await database.pool.query(
      "select id, name, payload, status, blockers, idempotency_key, freed_key, ordering_key from queue_jobs order by id",
    );
    const [runs] = await queryRows(db, RUNS);
    return { seen: { results, rows, logged }, runs };
  } finally {
    await end();
  }
}

export function describePreparedBatches(drivers: RegExp): void {
  describe.each(STACKS.filter(({ driver }) => drivers.test(driver)))("$title", (stack) => {
    let database: TestDatabase;
    beforeAll(async () => {
      database = await createDatabase();
    });
    afterAll(() => database.drop());
    beforeEach(() => {
      // With a frozen clock, the connection never pauses and no plan expires.
      vi.spyOn(performance, "now").mockReturnValue(performance.now());
      return () => vi.restoreAllMocks();
    });

    test.each(Object.entries(CALLS))(
      "%s is prepared only on a direct connection, with the same results, rows and log",
      async (_, call) => {
        const unprepared = await observe(database, stack, call, { preparedStatements: false });
        expect(unprepared.runs).toEqual({ prepared: 0, unplanned: 0 });
        const prepared = await observe(database, stack, call);
        expect(prepared.seen).toEqual(unprepared.seen);
        expect(prepared.runs?.["prepared"]).toBe(11);
        expect(prepared.runs?.["unplanned"]).toBeGreaterThan(0);
        if (!hasPgBouncer()) return;
        const settings = withoutPreparedStatements();
        const bouncer = await startPgBouncer(database.url, 1, { settings });
        onTestFinished(() => bouncer.stop());
        expect(await observe(database, stack, call, { url: bouncer.url })).toEqual(unprepared);
      },
    );

    test("enqueueMany is prepared for up to ten jobs", async () => {
      const runsOf = async (length: number) =>
        (await observe(database, stack, many("keyed", length))).runs?.["prepared"];
      expect([await runsOf(10), await runsOf(11)]).toEqual([11, 0]);
    });
  });
}
