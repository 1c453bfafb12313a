import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";
import type { CrashLevel } from "../plan/level.js";
import { MAX_RUNNING_PER_KEY, QUEUE_RATE, TENANT_LIMIT, tenantKeyFor } from "../plan/rates.js";
import { type JobKind, limitKeyFor, orderingKeyFor } from "../plan/workload.js";
import { PAYLOAD_MARKER } from "./process-setup.js";

/** The limits of the queues in which keys take turns. */
export const PER_KEY_QUEUES = {
  limited: { running: 3 * MAX_RUNNING_PER_KEY, perKey: { running: MAX_RUNNING_PER_KEY } },
  rated: { starts: QUEUE_RATE, perKey: TENANT_LIMIT },
};

/**
 * High enough that faults alone never fail a job. At level T2, a job lasting four leases lost its
 * lease a hundred times.
 */
export const AMPLE_MAX_ATTEMPTS = 1_000;

/**
 * Strings that have broken other queues. Each `nasty` job carries one, and its handler verifies it.
 */
export const TRICKY_STRINGS: readonly string[] = [
  "'; drop table public.queue_jobs; --",
  '{"a":"\\u0041","b":[1,2]}',
  "$1 $2 {jobs} \\ \" ' `",
  "Zoë 日本語 🦀 \u{1F468}‍\u{1F469}‍\u{1F467}",
  "\t\r\n\v",
  "__proto__",
  "a".repeat(4_000),
];

const payload = z.object({
  no: z.number().int(),
  kind: z.string().transform((kind) => kind as JobKind),
  workMs: z.number(),
  fails: z.number(),
  text: z.string(),
  round: z.number().optional(),
  marker: z.literal(PAYLOAD_MARKER).default(PAYLOAD_MARKER),
});

/** Defines one job per kind, with the options needed to test its guarantee. */
export function createCrashQueue({ name, leaseMs, beside }: CrashLevel) {
  const defaults = {
    payload,
    lease: { milliseconds: leaseMs },
    timeout: { milliseconds: leaseMs * 10 },
    maxAttempts: AMPLE_MAX_ATTEMPTS,
    backoff: { base: { milliseconds: 200 }, max: { milliseconds: 200 }, jitter: 0.5 },
  };
  const key = ({ no }: { readonly no: number }): string => `key-${no}`;
  const halfWithKey = {
    queue: "limited",
    limitKey: ({ no }: { readonly no: number }) => (no % 2 === 0 ? limitKeyFor(no) : null),
  };
  const rated = {
    ...defaults,
    queue: "rated",
    limitKey: ({ no }: { readonly no: number }) => tenantKeyFor(no),
  };
  const jobs = defineJobs({
    effect: defineJob(defaults),
    delayed: defineJob(defaults),
    flaky: defineJob({ ...defaults, queue: "second" }),
    long: defineJob(defaults),
    blocking: defineJob(defaults),
    snoozing: defineJob({ ...defaults, queue: "second" }),
    "slow-commit": defineJob(defaults),
    // Top priority, so that another worker reclaims these jobs immediately.
    contested: defineJob({ ...defaults, priority: 0 }),
    "contested-settle": defineJob({ ...defaults, priority: 0 }),
    // Top priority, so that these jobs are running when the cancels arrive.
    unwanted: defineJob({ ...defaults, priority: 0 }),
    parent: defineJob({ ...defaults, priority: 3 }),
    nasty: defineJob(defaults),
    keyed: defineJob({ ...defaults, idempotencyKey: key }),
    "keyed-settle": defineJob({ ...defaults, idempotencyKey: key }),
    settle: defineJob({ ...defaults, result: z.object({ no: z.number() }) }),
    hopeless: defineJob({ ...defaults, whenFailed: "echo" }),
    late: defineJob({
      ...defaults,
      whenFailed: "echo",
      // Crash-point runs have no such jobs, and an earlier release lacks the option.
      ...(beside === undefined &&
        name !== "point" && { finishWithin: { milliseconds: leaseMs * 2 } }),
    }),
    hanging: defineJob({
      ...defaults,
      timeout: { milliseconds: 700 },
      maxAttempts: 2,
      whenFailed: "echo",
    }),
    echo: defineJob({ ...defaults, payload: z.looseObject({ payload: z.unknown().optional() }) }),
    durable: defineJob({
      ...defaults,
      priority: 3,
      // A declined card is retried once, and then the handler falls back.
      retryIf: (error, { attempt }) => attempt < 2 || Object(error).message !== "declined",
      ...(beside !== undefined && halfWithKey),
    }),
    streaming: defineJob({ ...defaults, output: z.string() }),
    leaf: defineJob({ ...defaults, result: z.object({ jobId: z.number(), dice: z.string() }) }),
    // A parent checks for deadlocks only if the child has a key.
    "broken-leaf": defineJob({ ...defaults, orderingKey: key, whenFailed: "echo" }),
    batched: defineJob(defaults),
    ordered: defineJob({ ...defaults, orderingKey: ({ no }) => orderingKeyFor(no) }),
    "ordered-settle": defineJob({
      ...defaults,
      orderingKey: ({ no }) => `settled ${orderingKeyFor(no)}`,
    }),
    limited: defineJob({ ...defaults, queue: "limited", limitKey: ({ no }) => limitKeyFor(no) }),
    keyless: defineJob({ ...defaults, queue: "limited" }),
    rated: defineJob(rated),
    upgrading: defineJob(rated),
    holding: defineJob(rated),
    debounced: defineJob({
      ...defaults,
      ...halfWithKey,
      orderingKey: ({ no }) => `debounced ${orderingKeyFor(no)}`,
      // `cancelsRunning` adds statements to idle workers, so only crash-point runs enable it.
      debounce: {
        delay: { milliseconds: 700 },
        maxDelay: { seconds: 2 },
        cancelsRunning: name === "point",
      },
    }),
    poison: defineJob({ ...defaults, maxAttempts: 3, whenFailed: "echo" }),
  });
  return createQueue({ jobs, limits: PER_KEY_QUEUES, messages: { answer: z.string() } });
}

export type CrashQueue = ReturnType<typeof createCrashQueue>;
