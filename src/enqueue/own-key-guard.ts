/** Prevents a handler from enqueueing its own job's idempotency key (ADR 0054). */
import { createGlobalAsyncStore } from "../base/async-context.js";
import { QueueError } from "../errors.js";
import type { NewJob } from "../row/insert.js";

/** Tests whether a new job has the same name and idempotency key as the running job. */
type KeyMatcher = (job: NewJob) => boolean;

/** Set inside the handler of a `keepKey` job. */
const runningJobKeyMatcher = createGlobalAsyncStore<KeyMatcher | undefined>("is-own-key");
const matchersByAttempt = new WeakMap<object, KeyMatcher>();

/** Calls the handler of a `keepKey` job, in which an enqueue that `matcher` accepts throws. */
export function runWithOwnKeys<T>(
  attempts: readonly object[],
  matcher: KeyMatcher,
  call: () => T,
): T {
  for (const attempt of attempts) matchersByAttempt.set(attempt, matcher);
  return runningJobKeyMatcher.run(matcher, call);
}

/** Calls a function with the keys of `attempt`, even if the caller is in another job's context. */
export function returnToOwnKeys<T>(attempt: object, call: () => T): T {
  const matcher = matchersByAttempt.get(attempt);
  return matcher === runningJobKeyMatcher.get() ? call() : runningJobKeyMatcher.run(matcher, call);
}

/**
 * Throws if a handler enqueues a job with its own job's idempotency key. The new job would be
 * dropped as a duplicate, so a job that repeats by enqueueing itself would silently stop.
 *
 * @throws {QueueError} `IDEMPOTENCY_CONFLICT`
 */
export function assertNotRunningJobKey(job: NewJob): void {
  if (job.keepKeyMs === null || !runningJobKeyMatcher.get()?.(job)) return;
  const message = `Job "${job.currentName ?? job.name}" enqueued itself with its own idempotency key, so no job would be added. To run it again, return step.restart(payload).`;
  throw new QueueError("IDEMPOTENCY_CONFLICT", message);
}
