import { createQueue, defineJob, defineJobs, fixed, keepLatest } from "drizzle-queue";
import { z } from "zod";
import type { Level } from "../plan/level.js";
import { customerOf, lineOf, type OrderKind } from "../plan/orders.js";
import { PLACES, QUEUE_RATE, TENANT_LIMIT, tenantOf } from "../plan/rates.js";
import { MARKER } from "./surroundings.js";

/** Enough that nothing but its own doing makes a job fail: in T2, one of four leases lost it a hundred times. */
export const PLENTY = 1_000;

/** Texts that have broken other queues; each job carries one and its handler compares. */
export const NASTY: readonly string[] = [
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
  kind: z.string().transform((kind) => kind as OrderKind),
  workMs: z.number(),
  fails: z.number(),
  text: z.string(),
  round: z.number().optional(),
  marker: z.literal(MARKER).default(MARKER),
});

/** The jobs of the fleet: one kind each, with the settings that its promise needs. */
export function createCrashQueue({ name, leaseMs, beside }: Level) {
  const usual = {
    payload,
    leaseMs,
    timeoutMs: leaseMs * 10,
    maxAttempts: PLENTY,
    backoff: fixed({ delayMs: 200, jitter: 0.5 }),
  };
  const key = ({ no }: { readonly no: number }): string => `key-${no}`;
  const halfWithKey = {
    queue: "limited",
    limitKey: ({ no }: { readonly no: number }) => (no % 2 === 0 ? customerOf(no) : null),
  };
  const rated = {
    ...usual,
    queue: "rated",
    limitKey: ({ no }: { readonly no: number }) => tenantOf(no),
  };
  const jobs = defineJobs({
    effect: defineJob(usual),
    delayed: defineJob(usual),
    flaky: defineJob({ ...usual, queue: "second" }),
    long: defineJob(usual),
    blocking: defineJob(usual),
    snoozing: defineJob({ ...usual, queue: "second" }),
    "slow-commit": defineJob(usual),
    // First of all: whoever takes them over has to do so at once.
    contested: defineJob({ ...usual, priority: 0 }),
    "contested-settle": defineJob({ ...usual, priority: 0 }),
    // Early: somebody is to ask for their end while they run.
    unwanted: defineJob({ ...usual, priority: 0 }),
    parent: defineJob({ ...usual, priority: 3 }),
    nasty: defineJob(usual),
    keyed: defineJob({ ...usual, idempotencyKey: key }),
    "keyed-settle": defineJob({ ...usual, idempotencyKey: key }),
    settle: defineJob({ ...usual, result: z.object({ no: z.number() }) }),
    hopeless: defineJob({ ...usual, whenFailed: "echo" }),
    hanging: defineJob({ ...usual, timeoutMs: 700, maxAttempts: 2, whenFailed: "echo" }),
    echo: defineJob({ ...usual, payload: z.looseObject({ payload: z.unknown().optional() }) }),
    durable: defineJob({ ...usual, priority: 3, ...(beside !== undefined && halfWithKey) }),
    streaming: defineJob({ ...usual, output: z.string() }),
    leaf: defineJob({ ...usual, result: z.object({ jobId: z.number(), dice: z.string() }) }),
    // Only for a child with a key does its parent look for a deadlock.
    "broken-leaf": defineJob({ ...usual, orderingKey: key, whenFailed: "echo" }),
    batched: defineJob(usual),
    ordered: defineJob({ ...usual, orderingKey: ({ no }) => lineOf(no) }),
    "ordered-settle": defineJob({ ...usual, orderingKey: ({ no }) => `settled ${lineOf(no)}` }),
    limited: defineJob({ ...usual, queue: "limited", limitKey: ({ no }) => customerOf(no) }),
    keyless: defineJob({ ...usual, queue: "limited" }),
    rated: defineJob(rated),
    upgrading: defineJob(rated),
    holding: defineJob(rated),
    debounced: defineJob({
      ...usual,
      ...halfWithKey,
      orderingKey: ({ no }) => `debounced ${lineOf(no)}`,
      // Only at crash points: it costs an idle worker statements.
      debounce: keepLatest({
        delayMs: 700,
        maxDelayMs: 2_000,
        ...(name === "point" && { cancelsRunning: true }),
      }),
    }),
    poison: defineJob({ ...usual, maxAttempts: 3, whenFailed: "echo" }),
  });
  const limits = {
    limited: { running: 3 * PLACES, perKey: { running: PLACES } },
    rated: { starts: QUEUE_RATE, perKey: TENANT_LIMIT },
  };
  return createQueue({ jobs, limits, messages: { answer: z.string() } });
}

/** The queue that the fleet shares. */
export type CrashQueue = ReturnType<typeof createCrashQueue>;
