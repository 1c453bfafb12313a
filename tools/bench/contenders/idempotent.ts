import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import type { Contender, ContenderOptions } from "../contender.js";
import { type BenchQueue, openQueue, payload } from "./drizzle-queue.js";

const queue = createQueue({
  jobs: defineJobs({ bench: defineJob({ payload, idempotencyKey: ({ n }) => `key ${n}` }) }),
});

/** Opens the library for jobs that each have an idempotency key. */
export const open = (options: ContenderOptions): Contender =>
  openQueue(queue as unknown as BenchQueue, options);
