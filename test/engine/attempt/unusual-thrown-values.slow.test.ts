import { runInNewContext } from "node:vm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const alwaysThrow = () => {
  throw new Error("do not look at me");
};
const hostileProxy = () =>
  new Proxy(
    {},
    {
      get: alwaysThrow,
      has: alwaysThrow,
      ownKeys: alwaysThrow,
      getPrototypeOf: alwaysThrow,
      getOwnPropertyDescriptor: alwaysThrow,
    },
  );
const withProperties = (properties: PropertyDescriptorMap) =>
  Object.defineProperties(new Error("plain"), properties);
const circular = () => {
  const error: Error & { self?: unknown } = new Error("round and round", { cause: {} });
  error.self = error;
  error.cause = error;
  return error;
};
const fiveMegabytes = "x".repeat(5_000_000);

/** Values for the handler to throw, each with the pattern that `last_error` must match. */
const cases: Record<string, { readonly thrown: () => unknown; readonly expectedError: RegExp }> = {
  undefined: { thrown: () => undefined, expectedError: /undefined was thrown/ },
  null: { thrown: () => null, expectedError: /null/ },
  zero: { thrown: () => 0, expectedError: /number was thrown: 0/ },
  "empty text": { thrown: () => "", expectedError: /string was thrown/ },
  text: { thrown: () => "just text", expectedError: /just text/ },
  bigint: { thrown: () => 12n, expectedError: /12/ },
  symbol: { thrown: () => Symbol("sign"), expectedError: /Symbol\(sign\)/ },
  function: { thrown: () => () => 1, expectedError: /function was thrown/ },
  "proxy that throws": { thrown: hostileProxy, expectedError: /cannot be converted to a string/ },
  "object without prototype": {
    thrown: () => Object.create(null),
    expectedError: /cannot be converted to a string/,
  },
  "circular error": { thrown: circular, expectedError: /round and round/ },
  "throwing getters": {
    thrown: () =>
      withProperties({
        message: { get: alwaysThrow },
        name: { get: alwaysThrow },
        stack: { get: alwaysThrow },
        code: { get: alwaysThrow },
        cause: { get: alwaysThrow },
      }),
    expectedError: /Error/,
  },
  "a throwing toString": {
    thrown: () => ({ toString: alwaysThrow }),
    expectedError: /cannot be converted to a string/,
  },
  "frozen error": { thrown: () => Object.freeze(new Error("cold")), expectedError: /cold/ },
  "error of another realm": {
    thrown: () => runInNewContext("new TypeError('from afar')"),
    expectedError: /TypeError: from afar/,
  },
  "rejected thenable": {
    // oxlint-disable-next-line unicorn/no-thenable -- Detects an accidental await of the thrown value.
    thrown: () => ({ then: (_: unknown, reject: (e: Error) => void) => reject(new Error("late")) }),
    expectedError: /object was thrown/,
  },
  "NUL in message": { thrown: () => new Error("a\0b"), expectedError: /a\uFFFDb/ },
  "NUL everywhere": {
    thrown: () =>
      withProperties({
        message: { value: "m\0" },
        name: { value: "n\0" },
        stack: { value: "s\0" },
        code: { value: "c\0" },
      }),
    expectedError: /c\uFFFD: m\uFFFD/,
  },
  "lone surrogates": { thrown: () => new Error("a\uD800b\uDC00"), expectedError: /a\uFFFDb\uFFFD/ },
  "a surrogate pair cut in two": {
    thrown: () => new Error(`${"x".repeat(1_999)}\u{1F600}`),
    expectedError: /^Error: x{400}/,
  },
  "control characters": {
    thrown: () => new Error("\u0001\u001f\u007f\uFFFF"),
    expectedError: /^Error: ./,
  },
  "5 MB message": { thrown: () => new Error(fiveMegabytes), expectedError: /x{400}/ },
  "5 MB text": { thrown: () => fiveMegabytes, expectedError: /x{300}/ },
  "5 MB stack and cause": {
    thrown: () =>
      withProperties({
        stack: { value: fiveMegabytes },
        cause: { value: new Error(fiveMegabytes) },
      }),
    expectedError: /plain/,
  },
  "AggregateError with NUL": {
    thrown: () => new AggregateError([new Error("\0"), null], "many\0"),
    expectedError: /many\uFFFD/,
  },
  "fields of other types": {
    thrown: () =>
      withProperties({
        message: { value: 7 },
        name: { value: {} },
        stack: { value: [] },
        code: { value: 23505 },
      }),
    expectedError: /object was thrown/,
  },
  "a false DrizzleQueryError": {
    thrown: () => ({ query: "q", params: ["p"], cause: undefined }),
    expectedError: /A query failed/,
  },
};

const queue = createQueue({
  jobs: defineJobs({
    throwing: defineJob({
      payload: z.object({ what: z.string() }),
      maxAttempts: 2,
      backoff: { seconds: 0 },
    }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const createThrowingWorker = () =>
  createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: {
      throwing: ({ payload }) => {
        throw cases[payload.what]?.thrown();
      },
    },
  });

test.each(Object.keys(cases))(
  "throwing %s is recorded as an error, and retried as usual",
  async (what) => {
    await using worker = createThrowingWorker();
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "throwing", { what });

    await fixture.spy.next("attempt.errored");
    await fixture.spy.next("job.failed");

    const job = await fixture.job(id);
    expect(job).toMatchObject({ status: "failed", attempts: 2 });
    expect(job?.lastError).toMatch(cases[what]?.expectedError ?? /^$/);
    expect(job?.lastError?.length).toBeLessThanOrEqual(500);
    expect(job?.errors.map(({ attempt }) => attempt)).toEqual([1, 2]);
    expect(fixture.spy.all("statement.errored")).toEqual([]);
    const [size] = await fixture.rows<{ bytes: number }>(
      "select octet_length(error_history::text) as bytes from queue_jobs where id = $1",
      [id],
    );
    expect(size?.bytes).toBeLessThan(30_000);
  },
);

test("settles every job when many handlers throw unusual values at once", async () => {
  await using worker = createThrowingWorker();
  const names = Object.keys(cases);
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      names.map((what) => ({ name: "throwing" as const, payload: { what } })),
    ),
  );
  await worker.start();
  for (const _ of names) await fixture.spy.next("job.failed");
  expect(
    await fixture.rows("select status, attempts, count(*)::int from queue_jobs group by 1, 2"),
  ).toEqual([{ status: "failed", attempts: 2, count: names.length }]);
});
