/** Validation of the `keepKey` and `comparePayloads` options of `defineJob`. */
import { type Duration, durationMs } from "../base/duration.js";
import { checkBoolean, invalidOption, isObject, optionError } from "../base/options.js";
import { usageError } from "../errors.js";

/**
 * How long a job reserves its idempotency key: until it finishes, for a duration after that, or for
 * as long as the job or its processed key is stored.
 */
export type KeepKey = "while open" | Duration | "always";

/** The `defineJob` options needed to validate `keepKey`. */
type KeepKeySpec = { readonly keepKey?: KeepKey | undefined } & {
  readonly [Other in "debounce" | "holdKeyWhenFailed" | "on"]?: unknown;
};

const freesKey = (keepKey: KeepKey | undefined): keepKey is Exclude<KeepKey, "always"> =>
  keepKey !== undefined && keepKey !== "always";

/**
 * Returns how many milliseconds the idempotency key stays reserved after the job finishes, or null
 * if there is no such limit.
 *
 * @throws {QueueError} `INVALID_OPTION` when `keepKey` is invalid or conflicts with another option.
 */
export function parseKeepKeyMs(spec: KeepKeySpec): number | null {
  const { keepKey, debounce, holdKeyWhenFailed, on } = spec;
  if (!freesKey(keepKey)) return null;
  const option = "defineJob(): keepKey";
  // A debounced job cannot have an idempotency key.
  if (debounce !== undefined) throw optionError(option, "used without debounce");
  // These options could block an ordering key indefinitely. With `holdKeyWhenFailed`, a failed job
  // blocks it until requeued. But `keepKey` lets another job reuse the idempotency key, after which
  // the failed job cannot be requeued.
  if (holdKeyWhenFailed) throw optionError(option, "used without holdKeyWhenFailed");
  if (on !== undefined)
    throw usageError(
      `${option} cannot be used with on, since messages would be lost while a job has the key. Use debounce instead if only the latest message matters. Otherwise use keepKey: "always".`,
    );
  if (keepKey === "while open") return 0;
  const ms = isObject(keepKey) ? durationMs(option, keepKey) : undefined;
  if (ms === undefined)
    throw invalidOption(
      option,
      '"while open", "always" or a duration such as { minutes: 5 }',
      keepKey,
    );
  return Math.ceil(ms);
}

/** @throws {QueueError} `INVALID_OPTION` when `comparePayloads` is invalid or contradicts `keepKey`. */
export function parseComparePayloads(
  spec: KeepKeySpec & { readonly comparePayloads?: boolean | undefined },
): { readonly comparePayloads?: boolean } {
  const { comparePayloads, keepKey } = spec;
  if (comparePayloads === undefined) return {};
  const option = "defineJob(): comparePayloads";
  checkBoolean(option, comparePayloads);
  if (comparePayloads && freesKey(keepKey))
    throw optionError(option, "false or omitted with keepKey, which never compares payloads");
  return { comparePayloads };
}
