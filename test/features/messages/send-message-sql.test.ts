import { type } from "arktype";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, type QueueLimits } from "drizzle-queue";
import * as v from "valibot";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { createRandom } from "../../../tools/crash/plan/random.js";
import {
  type Fixture,
  openFixture,
  openTransaction,
  type Tx,
  waitForBlockedSessions,
  withStatementCounter,
} from "../../enqueue/insert-jobs-fixture.js";
import { SEED } from "../../support/seed.js";

const paid = z.object({ order: z.string(), cents: z.int() });
type Paid = z.infer<typeof paid>;
const byOrder = ({ order }: { order: string }): string => order;
const jobs = {
  mail: defineJob({ on: ["paid", "refunded"], payload: z.object({ order: z.string().max(9) }) }),
  charge: defineJob({ on: "paid", payload: paid, idempotencyKey: byOrder }),
  book: defineJob({ on: "paid", payload: paid, queue: "books", orderingKey: byOrder }),
  index: defineJob({
    on: "paid",
    payload: paid,
    orderingKey: () => "index",
    debounce: { delay: { minutes: 1 }, maxDelay: { minutes: 1 } },
  }),
};
const messages = { paid, refunded: paid, unheard: paid };
const queueWithLimits = (limits: QueueLimits) => createQueue({ jobs, messages, limits });
const queue = queueWithLimits({});

const A: Paid = { order: "a", cents: 1 };
const B: Paid = { order: "b", cents: 2 };
const CONFLICT = { code: "IDEMPOTENCY_CONFLICT" };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());
beforeEach(() => fixture.database.pool.query("delete from queue_jobs; delete from queue_messages"));

/** Lists the committed messages, then the committed jobs. */
async function listCommittedRows(): Promise<readonly string[]> {
  const { rows } = await fixture.database.pool.query<{ row: string }>(`
    select concat_ws(' ', name, value ->> 'order', value ->> 'cents') as row from (
      select 0 as part, id, name, value from queue_messages union all select 1, id, name, payload from queue_jobs
    ) as rows order by part, id`);
  return rows.map(({ row }) => row);
}
const ROWS_FOR_A = ["paid a 1", "mail a", "charge a 1", "book a 1", "index a 1"];

const sendPaid = (value: Paid, idempotencyKey: string | null = null, sender = queue) =>
  fixture.db.transaction((tx) => sender.send(tx, "paid", value.order, value, { idempotencyKey }));

/** Returns the result or error of `send`, and checks that the transaction can still commit. */
const trySend = (send: (tx: Tx) => Promise<unknown>): Promise<unknown> =>
  fixture.db.transaction(async (tx) => {
    const outcome = await send(tx).catch((error: unknown) => error);
    await tx.execute(sql`select 1`);
    return outcome;
  });

describe("queue.send", () => {
  test("enqueues the subscribers in declaration order, in one statement that is sent immediately", async () => {
    await fixture.db.transaction(async (transaction) => {
      const { tx, sent } = withStatementCounter(transaction);
      const sending = queue.send(tx, "paid", "a", A);
      expect(sent()).toBe(1);
      expect(await sending).toEqual({ created: true });
      expect(sent()).toBe(1);
    });
    expect(await listCommittedRows()).toEqual(ROWS_FOR_A);
  });

  test("sends one statement for 200 subscribers, even with deduplication and a queue size limit", async () => {
    const subscriber = defineJob({ on: "paid", payload: paid });
    const fanOutQueue = createQueue({
      jobs: Object.fromEntries(Array.from({ length: 200 }, (_, nth) => [`job${nth}`, subscriber])),
      messages,
      limits: { default: { waiting: { jobs: 200 } } },
    });
    await fixture.db.transaction(async (transaction) => {
      const { tx, sent } = withStatementCounter(transaction);
      expect(await fanOutQueue.send(tx, "paid", "a", A, { idempotencyKey: "1" })).toEqual({
        created: true,
      });
      expect(sent()).toBe(1);
    });
    expect(await listCommittedRows()).toHaveLength(201);
  });

  test("enqueues only the subscribers of the message, if it has any", async () => {
    await fixture.db.transaction(async (tx) => {
      await queue.send(tx, "refunded", "a", A);
      await queue.send(tx, "unheard", "b", B);
    });
    expect(await listCommittedRows()).toEqual(["refunded a 1", "unheard b 2", "mail a"]);
  });

  test("requires a transaction, whose rollback discards the message and its subscriber jobs", async () => {
    const open = await openTransaction(fixture.db);
    await queue.send(open.tx, "paid", "a", A);
    await open.rollback();
    await expect(queue.send(fixture.db as never, "paid", "a", A)).rejects.toMatchObject({
      code: "NOT_A_TRANSACTION",
    });
    expect(await listCommittedRows()).toEqual([]);
  });

  test("suggests enqueue() when given a job name", async () => {
    const sent = fixture.db.transaction((tx) => queue.send(tx, "mail" as "paid", "a", A));
    await expect(sent).rejects.toThrow(
      'No message "mail" is declared. That is the name of a job. To enqueue it, call enqueue().',
    );
  });

  test("replaces a debounced subscriber job, and skips a subscriber whose idempotency key exists", async () => {
    await sendPaid(A);
    await sendPaid(A);
    expect(await listCommittedRows()).toEqual(["paid a 1", ...ROWS_FOR_A, "mail a", "book a 1"]);
  });

  test("reports no idempotency conflict over a field that the subscriber's schema strips", async () => {
    const first = defineJob({
      on: "paid",
      payload: z.object({ order: z.string(), nonce: z.number().default(Math.random) }),
      idempotencyKey: byOrder,
    });
    const { send } = createQueue({ jobs: { first }, messages });
    for (const cents of [1, 2])
      await fixture.db.transaction((tx) => send(tx, "paid", "a", { order: "a", cents }));
    expect(await listCommittedRows()).toEqual(["paid a 1", "paid a 2", "first a"]);
  });
});

describe.for([null, "event"])("a rejected message (idempotency key: %s)", (idempotencyKey) => {
  const send = (value: Paid, sender = queue) =>
    trySend((tx) => sender.send(tx, "paid", value.order, value, { idempotencyKey }));

  test("writes nothing if the value fails a subscriber's schema", async () => {
    expect(await send({ order: "much too long", cents: 1 })).toMatchObject({
      code: "INVALID_PAYLOAD",
      message: expect.stringContaining('job "mail"'),
    });
    expect(await listCommittedRows()).toEqual([]);
  });

  test("writes nothing if a subscriber's idempotency key was used with a different payload", async () => {
    await sendPaid(A);
    expect(await send({ ...A, cents: 2 })).toMatchObject({
      ...CONFLICT,
      message: expect.stringContaining('Message "paid" was not sent. Job "charge"'),
    });
    expect(await listCommittedRows()).toEqual(ROWS_FOR_A);
    expect(await send(B)).toEqual({ created: true });
  });

  test("writes nothing if a concurrent transaction causes an idempotency conflict for a subscriber", async () => {
    await sendPaid(A);
    const other = await openTransaction(fixture.db);
    await queue.enqueue(other.tx, "charge", { ...B, cents: 9 });
    const outcome = send(B);
    await waitForBlockedSessions(fixture.database);
    await other.commit();
    expect(await outcome).toMatchObject(CONFLICT);
    expect(await listCommittedRows()).toEqual([...ROWS_FOR_A, "charge b 9"]);
  });

  test("writes nothing if a subscriber's queue has reached its limit of waiting jobs", async () => {
    await sendPaid(A);
    const limited = queueWithLimits({ books: { waiting: { jobs: 1 } } });
    expect(await send(B, limited)).toMatchObject({ code: "BACKLOG_FULL" });
    expect(await listCommittedRows()).toEqual(ROWS_FOR_A);
  });
});

test("enqueues the other subscribers if a concurrent transaction enqueues one subscriber's job", async () => {
  await sendPaid(A);
  const other = await openTransaction(fixture.db);
  await queue.enqueue(other.tx, "charge", B);
  const sending = sendPaid(B, "event");
  await waitForBlockedSessions(fixture.database);
  await other.commit();
  expect(await sending).toEqual({ created: true });
  expect((await listCommittedRows()).filter((row) => / b|index/.test(row))).toEqual([
    "paid b 2",
    "index b 2",
    "charge b 2",
    "mail b",
    "book b 2",
  ]);
});

describe.for(["paid", "unheard"] as const)("the idempotency key of the message %s", (name) => {
  const once = { idempotencyKey: "event" };
  const all = name === "paid" ? ROWS_FOR_A : ["unheard a 1"];
  const send = (value: Paid, key = "a") =>
    fixture.db.transaction((tx) => queue.send(tx, name, key, value, once));

  test("ignores a duplicate message, even if it differs in fields that the schema strips", async () => {
    expect(await send(A)).toEqual({ created: true });
    const again = { cents: 1, deliveries: 2, order: "a" };
    expect(await send(again)).toEqual({ created: false });
    expect(await listCommittedRows()).toEqual(all);
  });

  test("rejects reuse with a different value or message key, but allows it under another message name", async () => {
    await send(A);
    await expect(send(B)).rejects.toMatchObject(CONFLICT);
    await expect(send(A, "b")).rejects.toMatchObject(CONFLICT);
    expect(await listCommittedRows()).toEqual(all);
    expect(await fixture.db.transaction((tx) => queue.send(tx, "refunded", "a", A, once))).toEqual({
      created: true,
    });
  });

  test.for([
    ["commit", A, { created: false }],
    ["commit", B, CONFLICT],
    ["rollback", A, { created: true }],
  ] as const)(
    "blocks a duplicate send until the first sender's %s",
    async ([end, value, result]) => {
      const other = await openTransaction(fixture.db);
      await queue.send(other.tx, name, "a", A, once);
      const second = trySend((tx) => queue.send(tx, name, "a", value, once));
      await waitForBlockedSessions(fixture.database);
      await other[end]();
      expect(await second).toMatchObject(result);
      expect(await listCommittedRows()).toEqual(all);
    },
  );
});

describe("duplicate detection with a transforming schema", () => {
  const at = z.string().transform((text) => new Date(text));
  const item = z.object({ sku: z.string() });
  const plain = z.object({ order: z.string(), at: z.string(), items: z.array(item) });
  const renameFields = ({ order, items }: z.output<typeof plain>) => ({ id: order, lines: items });
  const SCHEMAS = {
    "of a field": plain.extend({ at }),
    "to an instance": plain.extend({ at: z.string().transform((text) => new URL(`a:${text}`)) }),
    "beside a random default": plain.extend({ at, nonce: z.number().default(Math.random) }),
    "that renames fields": plain.transform(renameFields),
    "in a union": z.union([z.object({ other: z.string() }), plain.transform(renameFields)]),
    "of valibot": v.pipe(
      v.object({
        order: v.string(),
        at: v.string(),
        items: v.array(v.object({ sku: v.string() })),
      }),
      v.transform(renameFields),
    ),
  };
  const delivery = (attempt: number, sku = "tea") => ({
    order: "a",
    at: "2030-01-01",
    attempt,
    items: [{ sku, attempt }],
  });
  /**
   * Returns two senders: one deduplicates by the message's idempotency key, one by a subscriber's.
   */
  const createSenders = (schema: unknown) => {
    const payload = schema as typeof plain;
    const first = defineJob({ on: "all", payload, idempotencyKey: () => "order" });
    const { send } = createQueue({ jobs: { first }, messages: { own: payload, all: z.any() } });
    return (["own", "all"] as const).map((name) => (value: z.input<typeof plain>) => {
      const idempotencyKey = name === "own" ? "event" : null;
      return fixture.db.transaction((tx) => send(tx, name, "a", value, { idempotencyKey }));
    });
  };

  test.for(Object.entries(SCHEMAS))(
    "compares only the fields that the schema accepts, with a transform %s",
    async ([, schema]) => {
      for (const send of createSenders(schema)) {
        await send(delivery(1));
        await send(delivery(2));
        await expect(send(delivery(1, "coffee"))).rejects.toMatchObject(CONFLICT);
      }
      expect(await listCommittedRows()).toEqual(["own a", "all a", "all a", "first a"]);
    },
  );

  test.for([
    ["under another name", z.object({ items: z.any() }).transform(({ items }) => ({ all: items }))],
    ["after refining another field", z.any().refine(({ order }) => order === "a")],
    ["as arktype does", type({ order: "string" })],
    ["in a copy", z.any().transform((value) => structuredClone(value))],
  ] as const)("compares a field that the schema passes through %s", async ([, schema]) => {
    for (const send of createSenders(schema)) {
      await send(delivery(1));
      await send(delivery(1));
      await expect(send(delivery(2))).rejects.toMatchObject(CONFLICT);
    }
  });
});

test("resending an earlier message changes no subscriber job, and succeeds even if the queue is full", async () => {
  await sendPaid(A, "first");
  await sendPaid(B, "second");
  const before = await listCommittedRows();
  const limited = queueWithLimits({ books: { waiting: { jobs: 1 } } });
  expect(await sendPaid(A, "first", limited)).toEqual({ created: false });
  expect(await listCommittedRows()).toEqual(before);
});

test("two transactions do not block each other when their messages enqueue the same ordering keys in opposite order", async () => {
  const [left, right] = [await openTransaction(fixture.db), await openTransaction(fixture.db)];
  const { send } = createQueue({ jobs: { book: jobs.book, index: jobs.index }, messages });
  for (const [{ tx }, value] of [
    [left, A],
    [right, B],
    [left, B],
    [right, A],
  ] as const)
    await send(tx, "paid", value.order, value);
  await Promise.all([left.commit(), right.commit()]);
  expect(await fixture.rows("name = 'book'")).toHaveLength(4);
  expect(await fixture.rows("name = 'book' and blockers = 0")).toHaveLength(2);
});

test("concurrent senders with overlapping keys store each accepted message and its subscriber jobs once", async () => {
  const random = createRandom(SEED);
  const sends = Array.from({ length: 120 }, (_, nth) => ({
    value: { order: `o${Math.floor(nth / 6)}`, cents: random.integer(1, 2) },
    event: random.integer(1, 2),
  }));
  const accepted: string[] = [];
  await Promise.all(
    sends.map(async ({ value, event }) => {
      const idempotencyKey = [value.order, value.cents, event];
      const result = (await trySend((tx) =>
        queue.send(tx, "paid", value.order, value, { idempotencyKey }),
      )) as { readonly created?: boolean; readonly code?: string };
      expect([true, false, CONFLICT.code]).toContain(result.created ?? result.code);
      if (result.created) accepted.push(`${value.order} ${value.cents}`);
    }),
  );
  const rows = await listCommittedRows();
  const valuesByName = (name: string) =>
    rows.flatMap((row) => (row.startsWith(name) ? [row.slice(name.length + 1)] : [])).sort();
  accepted.sort();
  expect(valuesByName("paid")).toEqual(accepted);
  expect(valuesByName("book")).toEqual(accepted);
  expect(valuesByName("charge")).toEqual([...new Set(accepted)]);
  expect(valuesByName("charge")).toHaveLength(20);
  expect(valuesByName("mail")).toHaveLength(accepted.length);
  expect(accepted).toEqual(expect.arrayContaining(valuesByName("index")));
});

describe("input validation", () => {
  test("rejects an invalid `on` when the job or queue is defined", () => {
    expect(() => defineJob({ payload: paid, on: [5] as never })).toThrow("on must be a string");
    expect(() => defineJob({ payload: paid, on: [] })).toThrow("at least one message");
    expect(() => createQueue({ jobs, messages: { paid } } as never)).toThrow(
      'Job "mail" subscribes to "refunded", which is not declared.',
    );
  });

  test.for([{ idempotencyKey: "" }, { idempotencyKey: 0.5 }, { delayMs: 1 }, "event"])(
    "rejects invalid send options before running any SQL: %j",
    async (options) => {
      expect(await trySend((tx) => queue.send(tx, "paid", "a", A, options as never))).toMatchObject(
        { code: "INVALID_OPTION" },
      );
    },
  );

  test("rejects a value whose total size across all subscribers is too large", async () => {
    const subscriber = defineJob({ on: "text", payload: z.string() });
    const { send } = createQueue({
      jobs: Object.fromEntries(Array.from({ length: 41 }, (_, nth) => [`job${nth}`, subscriber])),
      messages: { text: z.string() },
      maxPayloadBytes: 2 ** 21,
    });
    expect(await trySend((tx) => send(tx, "text", "a", "x".repeat(2 ** 20)))).toMatchObject({
      code: "INVALID_PAYLOAD",
      message: expect.stringContaining("Send a reference"),
    });
  });
});
