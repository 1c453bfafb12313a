import { MAX_DELAY_MS } from "../errors.js";
import { checkNumber, invalidOption, isObject } from "./option-checks.js";

/** A length of time: the sum of its parts, more than 0 and up to ten years. That of a sleep or a wait may be 0 or less. */
export interface Duration {
  readonly days?: number | undefined;
  readonly hours?: number | undefined;
  readonly minutes?: number | undefined;
  readonly seconds?: number | undefined;
}

const PARTS = { days: 86_400_000, hours: 3_600_000, minutes: 60_000, seconds: 1_000 } as const;

const isPart = (name: string): name is keyof typeof PARTS => Object.hasOwn(PARTS, name);

/**
 * Adds up the parts of a duration, in milliseconds; undefined where it has none.
 *
 * @param others The names of what else may stand beside them.
 * @throws {QueueError} `INVALID_OPTION` that names the part.
 */
export function durationMs(
  of: string,
  given: Duration,
  others: readonly string[] = [],
): number | undefined {
  const sum = sumOf(of, given, others, (name, part, most) => checkNumber(name, part, 0, most));
  if (sum !== undefined) checkNumber(`${of}, in milliseconds,`, sum, 1, MAX_DELAY_MS);
  return sum;
}

/**
 * The same for a wait, whose time may be what is left until a deadline. So it may be negative, which counts as 0.
 *
 * @throws {QueueError} `INVALID_OPTION` that names the part.
 */
export function timeLeftMs(
  of: string,
  given: Duration,
  others: readonly string[],
): number | undefined {
  const sum = sumOf(of, given, others, (name, part) => {
    if (!Number.isFinite(part)) throw invalidOption(name, "a finite number", part);
  });
  if (sum === undefined) return undefined;
  const leftMs = Math.max(0, sum);
  checkNumber(`${of}, in milliseconds,`, leftMs, 0, MAX_DELAY_MS);
  return leftMs;
}

function sumOf(
  of: string,
  given: Duration,
  others: readonly string[],
  checkPart: (name: string, part: unknown, most: number) => void,
): number | undefined {
  if (!isObject(given)) throw invalidOption(of, "an object such as { days: 14 }", given);
  const parts = Object.entries(given).filter(
    ([name, part]) => part !== undefined && !others.includes(name),
  );
  if (parts.length === 0) return undefined;
  return parts.reduce((ms, [name, part]) => {
    if (!isPart(name))
      throw invalidOption(
        `${of}.${name.slice(0, 128)}`,
        `one of ${[...Object.keys(PARTS), ...others].join(", ")}`,
        part,
      );
    checkPart(`${of}.${name}`, part, MAX_DELAY_MS / PARTS[name]);
    return ms + (part as number) * PARTS[name];
  }, 0);
}
