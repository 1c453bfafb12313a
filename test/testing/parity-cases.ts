import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs, FailJob, type Queue, SnoozeJob } from "drizzle-queue";
import { z } from "zod";
import type { JobMap } from "../../src/define/job-definition.js";
import type { Fixture } from "../support/fixture.js";

const FIXED_BACKOFF = { backoff: { seconds: 100 } };
const payload = z.object({});
const date = z.codec(z.iso.datetime(), z.date(), {
  decode: (text) => new Date(text),
  encode: (at) => at.toISOString(),
});
const jobs = defineJobs({
  record: defineJob({ payload: z.record(z.string(), z.unknown()), ...FIXED_BACKOFF }),
  filled: defineJob({
    payload,
    result: z.object({ a: z.number().default(3), at: date.optional() }),
    ...FIXED_BACKOFF,
  }),
  listed: defineJob({ payload, result: z.record(z.string(), z.number()), ...FIXED_BACKOFF }),
  length: defineJob({
    payload,
    result: z.string().transform((text) => text.length),
    ...FIXED_BACKOFF,
  }),
  nullable: defineJob({
    payload,
    result: z
      .number()
      .nullable()
      .transform((n) => n ?? "none"),
    ...FIXED_BACKOFF,
  }),
  nothing: defineJob({ payload, result: z.void(), ...FIXED_BACKOFF }),
  plain: defineJob({ payload, ...FIXED_BACKOFF }),
  once: defineJob({ payload, maxAttempts: 1, lease: { milliseconds: 500 }, ...FIXED_BACKOFF }),
  keyed: defineJob({ payload, idempotencyKey: () => "key", ...FIXED_BACKOFF }),
  timed: defineJob({ payload: z.void(), timeout: { milliseconds: 100 }, ...FIXED_BACKOFF }),
  /** The timeout is long enough for a commit on a busy machine. */
  roomy: defineJob({ payload, timeout: { seconds: 1 }, ...FIXED_BACKOFF }),
});
export const queue = createQueue({ jobs }) as unknown as Queue<JobMap>;

type Tx = Parameters<Parameters<Fixture["db"]["transaction"]>[0]>[0];

/** The subset of the handler context that these cases use. */
export interface Context {
  readonly signal: AbortSignal;
  commit(effect: (tx: Tx) => unknown): Promise<unknown>;
}
export type Handler = (context: Context) => unknown;
const sleep = (ms: number): Promise<void> =>
  new Promise((resolve) => {
    setTimeout(resolve, ms);
  });
/** Inserts into a table with a deferred primary key, so a duplicate fails at COMMIT. */
export const insertDeferred = (n: number) => sql`insert into effects (n) values (${n})`;
/** Inserts into a table with an ordinary primary key, so a duplicate fails immediately. */
const insertImmediate = (n: number) => sql`insert into unique_effects (n) values (${n})`;

/** A handler that must behave the same in `runHandler` and on a real worker. */
export type ParityCase = readonly [title: string, job: string, handler: Handler, payload?: unknown];

const throwing = (error: unknown): Handler => {
  return () => {
    throw error;
  };
};
const untilAborted = ({ signal }: Context): Promise<unknown> =>
  new Promise((resolve) => {
    signal.addEventListener("abort", resolve);
  });

const payloads: readonly ParityCase[] = [
  ["jsonb key order", "record", () => null, { bbb: 1, a: 2, cc: { zz: 1, é: 2, y: 3 } }],
  ["numeric keys", "record", () => null, { b: 1, 10: 2, 9: [{ dd: 1, c: 2 }] }],
  ["extreme numbers", "record", () => null, { x: -0, y: 1e21, z: 1e-7, w: 5e-324 }],
];
const results: readonly ParityCase[] = [
  ["jsonb key order", "listed", () => ({ bb: 1, a: 2 })],
  ["a default", "filled", () => ({})],
  ["a codec", "filled", () => ({ at: new Date(0) })],
  ["the encoded side of a codec", "filled", () => ({ at: "2020-01-01T00:00:00Z" })],
  ["a missing required result", "filled", () => undefined],
  ["a one-way transform", "length", () => "abc"],
  ["null", "nullable", () => null],
  ["null returned from commit", "nullable", ({ commit }) => commit(() => null)],
  ["void", "nothing", () => undefined],
  ["void returned from commit", "nothing", ({ commit }) => commit(() => undefined)],
  ["the result of an unawaited commit", "filled", ({ commit }) => void commit(() => ({ a: 1 }))],
  [
    "an unawaited commit's invalid result",
    "filled",
    ({ commit }) => void commit(() => ({ a: "x" })),
  ],
];
const errors: readonly ParityCase[] = [
  ["an error on the last attempt", "once", throwing(new Error("last"))],
  ["an error on an earlier attempt", "plain", throwing(new Error("not yet"))],
  ["FailJob", "plain", throwing(new FailJob("never"))],
  ["a snooze on the last attempt", "once", throwing(new SnoozeJob({ delay: { seconds: 100 } }))],
  ["throwing undefined", "plain", throwing(undefined)],
];
const commits: readonly ParityCase[] = [
  [
    "a commit after a lease renewal",
    "once",
    ({ commit }) => sleep(700).then(() => commit(() => 1)),
  ],
  [
    "a commit that throws FailJob",
    "once",
    ({ commit }) =>
      commit(async (tx) => {
        await tx.execute(insertDeferred(1));
        throw new FailJob("in commit");
      }),
  ],
  [
    "a commit that swallows an SQL error",
    "plain",
    ({ commit }) =>
      commit(async (tx) => {
        await tx.execute(insertImmediate(1));
        await tx.execute(insertImmediate(1)).catch(() => undefined);
      }),
  ],
  [
    "an SQL error caught in a savepoint",
    "plain",
    ({ commit }) =>
      commit(async (tx) => {
        await tx.execute(insertImmediate(1));
        await tx.transaction((inner) => inner.execute(insertImmediate(1))).catch(() => undefined);
      }),
  ],
  [
    "two concurrent commits",
    "keyed",
    ({ commit }) => Promise.allSettled([commit(() => 1), commit(() => 2)]),
  ],
  ["two sequential commits", "keyed", ({ commit }) => commit(() => 1).then(() => commit(() => 2))],
  [
    "a commit whose error is caught",
    "keyed",
    ({ commit }) => commit(() => Promise.reject(new Error("first"))).catch(() => undefined),
  ],
  ["a commit that rolls back", "keyed", ({ commit }) => commit((tx) => tx.rollback())],
  [
    "a deferred constraint violation",
    "keyed",
    ({ commit }) =>
      commit(async (tx) => {
        await tx.execute(insertDeferred(1));
        await tx.execute(insertDeferred(1));
      }),
  ],
];
// Timeouts are checked periodically, so on a busy machine even a longer sleep can finish first.
// These handlers wait for the abort signal instead.
const deadlines: readonly ParityCase[] = [
  ["a timeout without a commit", "timed", untilAborted],
  ["a timeout during a commit", "timed", (context) => context.commit(() => untilAborted(context))],
  [
    "a timeout before a commit",
    "timed",
    (context) => untilAborted(context).then(() => context.commit(() => 1)),
  ],
  ["a timeout after a commit", "roomy", ({ commit }) => commit(() => 1).then(() => sleep(1_100))],
];

/** All cases, grouped by topic. */
export const PARITY_CASES: readonly (readonly [string, readonly ParityCase[]])[] = [
  ["a payload", payloads],
  ["a result", results],
  ["an error", errors],
  ["a commit", commits],
  ["a timeout", deadlines],
];
