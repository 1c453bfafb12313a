import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import type { EnqueueOptions } from "../../src/index.js";
import { type Fixture, openFixture, queue, withStatementCounter } from "./insert-jobs-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());
beforeEach(() =>
  fixture.database.pool.query("truncate queue_jobs, queue_processed_keys, queue_workers"),
);

const getDelayMs = ({ delay }: EnqueueOptions): number => delay?.milliseconds ?? 0;

describe.each(["node-postgres", "postgres.js"] as const)("inserting jobs on %s", (driver) => {
  test("enqueue inserts one row with the definition's settings in one statement", async () => {
    const result = await fixture.drivers[driver].transaction(async (transaction) => {
      const { tx, sent } = withStatementCounter(transaction);
      const enqueued = await queue.enqueue(tx, "anything", { a: [1, "10.5", null, true] });
      expect(sent()).toBe(1);
      return enqueued;
    });
    const rows = await fixture.rows();
    expect(result).toEqual({
      id: rows[0]?.["id"],
      name: "anything",
      created: true,
      status: "queued",
    });
    expect(rows).toEqual([
      expect.objectContaining({
        queue: "misc",
        payload: { a: [1, "10.5", null, true] },
        type: "object",
        priority: 7,
        max_attempts: 2,
        attempts: 0,
        status: "queued",
        delay_ms: 0,
        idempotency_key: null,
        input_hash: null,
      }),
    ]);
  });

  test.each<[unknown, string]>([
    ["10.5", "string"],
    ['{"a":1}', "string"],
    [10.5, "number"],
    [true, "boolean"],
    [[], "array"],
    [[1, [2]], "array"],
    [null, "null"],
    [undefined, "null"],
  ])("enqueue and enqueueMany store the payload %j as a JSON %s", async (payload, type) => {
    await fixture.drivers[driver].transaction(async (tx) => {
      await queue.enqueue(tx, "anything", payload);
      await queue.enqueueMany(tx, [{ name: "anything", payload }]);
    });
    const rows = await fixture.rows();
    expect(rows.map((row) => row["type"])).toEqual([type, type]);
    expect(rows.map((row) => row["payload"])).toEqual([payload ?? null, payload ?? null]);
  });

  test.each(["constructor", "__proto__"] as const)("enqueues a job named %s", async (name) => {
    const payload: unknown = JSON.parse(
      '{"__proto__": {"x": 1}, "quote\'s": "\\"; drop table queue_jobs; --"}',
    );
    await fixture.drivers[driver].transaction((tx) =>
      queue.enqueue(tx, name as "constructor", payload),
    );
    const rows = await fixture.rows();
    expect(rows).toEqual([expect.objectContaining({ name })]);
    expect(JSON.stringify(rows[0]?.["payload"])).toContain("__proto__");
  });

  test.each<[string, EnqueueOptions]>([
    ["none", {}],
    ["a delay", { delay: { milliseconds: 90_001 } }],
    ["an instant", { runAt: new Date("2031-02-03T04:05:06.789Z") }],
    ["an instant in the past", { runAt: new Date("1970-01-01T00:00:00Z") }],
    [
      "everything",
      {
        priority: 0,
        queue: 'o\'clock "q" 🙂',
        maxAttempts: 1,
        idempotencyKey: ["a'", 1],
        delay: { milliseconds: 5 },
      },
    ],
    ["no key", { idempotencyKey: null }],
    ["a hostile key", { idempotencyKey: `$1 '; select "x" -- \\ ${"k".repeat(400)}` }],
  ])("enqueue, enqueueMany and enqueueNow apply options identically: %s", async (_, options) => {
    const db = fixture.drivers[driver];
    const enqueueCalls = [
      () => db.transaction((tx) => queue.enqueue(tx, "keyed", { id: "k" }, options)),
      () =>
        db.transaction((tx) =>
          queue.enqueueMany(tx, [{ name: "keyed", payload: { id: "k" }, options }]),
        ),
      () =>
        db.transaction((tx) =>
          queue.enqueueMany(tx, [
            {
              name: "anything",
              payload: 1,
              options: { priority: 9, delay: { milliseconds: 7 }, idempotencyKey: "z" },
            },
            { name: "keyed", payload: { id: "k" }, options },
          ]),
        ),
      () => queue.enqueueNow(db, "keyed", { id: "k" }, options),
    ];
    const found: unknown[] = [];
    for (const enqueue of enqueueCalls) {
      await fixture.database.pool.query("truncate queue_jobs");
      await enqueue();
      const [row] = await fixture.rows("name = 'keyed'");
      const { id, age_ms, available_ms, delay_ms, ...rest } = row ?? {};
      expect(id).toBeTypeOf("number");
      expect(age_ms).toBeLessThan(10_000);
      const dueMs = options.runAt?.getTime() ?? Number(available_ms);
      expect(available_ms).toBe(dueMs);
      const delayMs = options.runAt === undefined ? getDelayMs(options) : Number(delay_ms);
      expect(delay_ms).toBeCloseTo(delayMs, 1);
      found.push(rest);
    }
    expect(found).toEqual([found[0], found[0], found[0], found[0]]);
    expect(found[0]).toMatchObject({
      queue: options.queue ?? "default",
      priority: options.priority ?? 5,
      max_attempts: options.maxAttempts ?? 10,
    });
  });

  test("enqueueMany inserts 10,000 jobs in one statement, with results and ids in input order", async () => {
    const items = Array.from({ length: 10_000 }, (_, index) =>
      index % 3 === 0
        ? ({ name: "keyed", payload: { id: `k${9_999 - index}` } } as const)
        : ({
            name: "report",
            payload: { id: `r${index}` },
            options: { priority: index % 10 },
          } as const),
    );
    const results = await fixture.drivers[driver].transaction(async (transaction) => {
      const { tx, sent } = withStatementCounter(transaction);
      const enqueued = await queue.enqueueMany(tx, items);
      expect(sent()).toBe(1);
      return enqueued;
    });
    const rows = await fixture.rows();
    expect(rows).toHaveLength(10_000);
    expect(results.map(({ id }) => id)).toEqual(rows.map((row) => row["id"]));
    expect(results.every(({ created }) => created)).toBe(true);
    expect(rows.map((row) => (row["payload"] as { id: string }).id)).toEqual(
      items.map(({ payload }) => payload.id),
    );
  });

  test("two concurrent batches of 10,000 jobs without keys each get ids in input order", async () => {
    const batch = (prefix: string) =>
      Array.from(
        { length: 10_000 },
        (_, index) => ({ name: "report", payload: { id: `${prefix}${index}` } }) as const,
      );
    const enqueue = (prefix: string) =>
      fixture.drivers[driver].transaction(async (transaction) => {
        const { tx, sent } = withStatementCounter(transaction);
        const enqueued = await queue.enqueueMany(tx, batch(prefix));
        expect(sent()).toBe(1);
        return enqueued;
      });
    const [a, b] = await Promise.all([enqueue("a"), enqueue("b")]);
    const rows = await fixture.rows();
    expect(rows).toHaveLength(20_000);
    const payloadById = new Map(
      rows.map((row) => [row["id"], (row["payload"] as { id: string }).id]),
    );
    for (const [prefix, results] of [["a", a] as const, ["b", b] as const]) {
      const ids = results.map(({ id }) => id);
      expect(ids).toEqual(ids.toSorted((left, right) => left - right));
      expect(ids.map((id) => payloadById.get(id))).toEqual(
        batch(prefix).map(({ payload }) => payload.id),
      );
      expect(results.every(({ created, status }) => created && status === "queued")).toBe(true);
    }
  });

  test.each([null, "k"])(
    "each job of a batch keeps its own options (idempotency key: %s)",
    async (key) => {
      const runAt = new Date("2031-02-03T04:05:06.789Z");
      const all: readonly EnqueueOptions[] = [
        { runAt, queue: 'o\'clock "q" 🙂', priority: 0, maxAttempts: 1 },
        {},
        { delay: { milliseconds: 90_001 } },
        { priority: 9 },
        { maxAttempts: 3, queue: "null" },
        { runAt: new Date("1970-01-01T00:00:00Z") },
      ];
      // Put each job first in turn, because the other jobs are encoded as differences from the
      // first.
      for (const first of all.keys()) {
        await fixture.database.pool.query("truncate queue_jobs");
        const rotated = [...all.slice(first), ...all.slice(0, first)];
        const items = rotated.flatMap((options, index) => {
          const idempotencyKey = key === null ? null : `${key}${index}`;
          return [
            {
              name: "keyed",
              payload: { id: "a" },
              options: { ...options, idempotencyKey },
            } as const,
            {
              name: "anything",
              payload: null,
              options: { ...options, idempotencyKey: null },
            } as const,
          ];
        });
        await fixture.drivers[driver].transaction((tx) => queue.enqueueMany(tx, items));
        const rows = (await fixture.rows()).map((row, index) => ({
          ...row,
          due: items[index]?.options.runAt === undefined ? row["delay_ms"] : row["available_ms"],
        }));
        expect(rows).toEqual(
          items.map(({ name, payload, options }) =>
            expect.objectContaining({
              name,
              payload,
              queue: options.queue ?? (name === "keyed" ? "default" : "misc"),
              priority: options.priority ?? (name === "keyed" ? 5 : 7),
              max_attempts: options.maxAttempts ?? (name === "keyed" ? 10 : 2),
              idempotency_key: options.idempotencyKey,
              due: options.runAt?.getTime() ?? getDelayMs(options),
            }),
          ),
        );
      }
    },
  );

  test("an empty batch sends no statement", async () => {
    await fixture.drivers[driver].transaction(async (transaction) => {
      const { tx, sent } = withStatementCounter(transaction);
      expect(await queue.enqueueMany(tx, [])).toEqual([]);
      expect(sent()).toBe(0);
    });
  });

  test("rolling back a transaction or savepoint discards its jobs", async () => {
    const db = fixture.drivers[driver];
    const failure = new Error("no");
    await expect(
      db.transaction(async (tx) => {
        await queue.enqueue(tx, "report", { id: "gone" });
        throw failure;
      }),
    ).rejects.toThrow(failure);
    await db.transaction(async (tx) => {
      await queue.enqueue(tx, "report", { id: "kept" });
      const savepoint = tx.transaction(async (inner) => {
        await queue.enqueue(inner, "report", { id: "gone too" });
        throw failure;
      });
      await expect(savepoint).rejects.toThrow(failure);
    });
    expect((await fixture.rows()).map((row) => row["payload"])).toEqual([{ id: "kept", pages: 3 }]);
  });

  test("an enqueue that is not awaited still runs inside its transaction", async () => {
    let floating: Promise<unknown> | undefined;
    await fixture.drivers[driver].transaction(async (tx) => {
      await queue.enqueue(tx, "report", { id: "awaited" });
      floating = queue.enqueue(tx, "report", { id: "floating" });
    });
    await floating;
    const { rows } = await fixture.database.pool.query(
      "select count(*)::int as jobs, count(distinct xmin::text)::int as transactions from queue_jobs",
    );
    expect(rows).toEqual([{ jobs: 2, transactions: 1 }]);
  });
});
