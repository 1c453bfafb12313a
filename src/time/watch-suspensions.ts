import { monotonicMs } from "./clock.js";

/** How often the clocks are compared, in milliseconds. */
const EVERY_MS = 10_000;
/** The date may be corrected by less than this, in milliseconds. */
const HARMLESS_MS = 1_000;

/**
 * Creates the question whether the machine may have been suspended since it was last asked. During a suspension the
 * monotonic clock stands still, and so does every timer, while the date goes on.
 *
 * @param harmlessMs By so much the date may jump ahead, as when it is corrected.
 */
export function createSuspensionCheck(harmlessMs: number): () => boolean {
  let aheadMs = Date.now() - monotonicMs();
  return () => {
    const beforeMs = aheadMs;
    aheadMs = Date.now() - monotonicMs();
    return aheadMs - beforeMs > harmlessMs;
  };
}

/**
 * Calls `onResumed` soon after the machine was suspended.
 *
 * @returns A function that ends the watching.
 */
export function watchSuspensions(onResumed: () => void): () => void {
  const wasSuspended = createSuspensionCheck(HARMLESS_MS);
  const timer = setInterval(() => wasSuspended() && onResumed(), EVERY_MS);
  return () => clearInterval(timer);
}
