import { invalidOption, refusePromise } from "../options/option-checks.js";
import type { JobDefinition } from "../registry/job-definition.js";
import type { NewJob } from "../row/insert.js";

type Rules = Pick<NewJob, "holdsKey" | "sequenceNumber">;

/** The order rules of a job without an ordering key. */
export const NO_RULES: Rules = { holdsKey: null, sequenceNumber: null };

/**
 * Derives the order rules of a job that has an ordering key from its parsed payload.
 *
 * @throws {QueueError} `INVALID_OPTION` when its sequence number is neither a safe integer nor null.
 */
export function rulesOfJob(
  name: string,
  { holdKeyWhenFailed, sequenceNumber }: JobDefinition,
  payload: unknown,
): Rules {
  const given = sequenceNumber ? sequenceNumber(payload as never) : null;
  if (given === null || Number.isSafeInteger(given))
    return { holdsKey: holdKeyWhenFailed || null, sequenceNumber: given };
  const what = `Job "${name}": sequenceNumber`;
  refusePromise(what, given);
  throw invalidOption(what, "a safe integer or null", given);
}
