/** Estimates the heap that a batch needs until its insert has returned. */
import { exceedsHeap } from "../base/heap.js";
import type { NewJob } from "../row/insert.js";

/** Measured on Node 20: the caller's item, the `NewJob`, its results, and their places in lists. */
const BYTES_PER_JOB = 440;

/** V8 stores a string in two bytes per character if it has one of these. */
const WIDE_CHARACTER = /[\u0100-\uFFFF]/;

/** An option is in its job, in that job's overrides, and in the statement's parameter. */
const optionBytes = (text: string | null): number => (text === null ? 0 : 64 + 3 * text.length);

/** Ends the message of an error about a batch that does not fit. */
export const HEAP_REMEDY = "or give Node a larger heap with --max-old-space-size";

/**
 * Returns a function to call with each of `count` jobs, which says whether the batch may still fit.
 * Too many jobs are thus refused at the first.
 */
export function createHeapCheck(count: number): (job: NewJob) => boolean {
  let [bytes, payloadLength, parameterWidth] = [count * BYTES_PER_JOB, 0, 1];
  let firstContext: string | null = null;
  return ({ payload, input, tags, context, idempotencyKey, orderingKey, limitKey, runAt }) => {
    const width = WIDE_CHARACTER.test(payload) ? 2 : 1;
    parameterWidth = Math.max(parameterWidth, width);
    payloadLength += payload.length;
    firstContext ??= context;
    bytes += width * payload.length + optionBytes(input) + optionBytes(tags) + optionBytes(runAt);
    bytes += optionBytes(idempotencyKey) + optionBytes(orderingKey) + optionBytes(limitKey);
    if (context !== firstContext) bytes += optionBytes(context);
    return !exceedsHeap(bytes + parameterWidth * payloadLength);
  };
}
