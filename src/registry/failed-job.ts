import { $ZodTransform, type $ZodType, type output } from "zod/v4/core";
import { isObject } from "../options/option-checks.js";
import type { JobMap, PayloadInput } from "./job-definition.js";
import { readStored } from "./parse-payload.js";

/**
 * The payload of a job that `whenFailed` names. It describes the job that has failed.
 *
 * @template P The payload of the failed job. When it is enqueued, that is any JSON, since a payload
 * that fits no schema fails a job too.
 */
// Not an interface, which would not fit a schema that accepts any key, such as z.looseObject().
export type FailedJob<P = unknown> = {
  readonly id: number;
  readonly name: string;
  /** How many attempts the job had. */
  readonly attempts: number;
  readonly payload: P;
  /** The error of its last attempt, with texts of limited length. */
  readonly error: {
    readonly name: string;
    readonly message: string;
    /** The error's own code or SQLSTATE, such as `ATTEMPT_TIMED_OUT`, or null. */
    readonly code: string | null;
    /** The step that threw it, if one did. */
    readonly step?: string;
  };
};

/**
 * Makes the payload schema for a job that `whenFailed` names.
 *
 * The handler gets a {@link FailedJob}. The failed job's payload in it is parsed by the schema that
 * you pass here, and is null if it does not fit.
 *
 * @example
 * const charge = z.object({ orderId: z.uuid() });
 * const jobs = defineJobs({
 *   charge: defineJob({ payload: charge, whenFailed: "chargeFailed" }),
 *   chargeFailed: defineJob({ payload: failedJob(charge) }),
 * });
 */
export function failedJob<S extends $ZodType>(
  payload: S,
): $ZodType<FailedJob<output<S> | null>, FailedJob> {
  const schema: $ZodType<unknown, unknown> = new $ZodTransform({
    type: "transform",
    transform(given, { issues }) {
      if (!isFailedJob(given)) {
        issues.push({ code: "custom", input: given, message: "is no FailedJob" });
        return given;
      }
      const read = readStored(payload, given.payload);
      return { ...given, payload: read.ok ? read.output : null };
    },
  });
  return schema as ReturnType<typeof failedJob<S>>;
}

const isFailedJob = (given: unknown): given is FailedJob =>
  isObject(given) && typeof given["id"] === "number" && isObject(given["error"]);

/**
 * Makes the compiler check each `whenFailed`: the job must exist and take a {@link FailedJob}.
 * Gives the same registry, or a type that it does not fit and whose only property says why.
 */
export type WithFollowUps<M extends JobMap> = [FollowUpFault<M>] extends [never]
  ? M
  : { readonly __whenFailed?: FollowUpFault<M> };

/**
 * Uses `infer`, since a registry whose jobs are not known yet, as in a generic function, would not
 * fit otherwise.
 */
type FollowUpFault<M extends JobMap> = {
  [K in keyof M]: M[K]["whenFailed"] extends infer F ? FaultOf<M, K, F> : never;
}[keyof M];

type FaultOf<M extends JobMap, K, F> = F extends string
  ? string extends F
    ? never
    : F extends keyof M
      ? FailedJob extends PayloadInput<M[F]>
        ? never
        : `drizzle-queue: whenFailed of "${K & string}" names "${F}", whose payload must be failedJob(…)`
      : `drizzle-queue: whenFailed of "${K & string}" names "${F}", which is not defined`
  : never;
