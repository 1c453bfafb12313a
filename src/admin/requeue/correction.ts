/** Validates the corrected payload of a requeue against the job's definition and stored keys. */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { getDefinition } from "../../define/define-jobs.js";
import { currentJobName } from "../../define/earlier-names.js";
import { parseStoredPayload } from "../../define/parse-payload.js";
import { serializeTags } from "../../define/tags.js";
import { PREPARSED_PAYLOAD, type PrepareJobConfig, prepareJob } from "../../enqueue/prepare-job.js";
import { QueueError, usageError } from "../../errors.js";
import type { NewJob } from "../../row/insert.js";
import { displayLimitKeySql, hasOutcome } from "../../row/states.js";
import { belongsToCurrentJob } from "../../row/steps.js";

/** A request to replace the payload of the job that is being requeued. */
export interface Correction {
  readonly queue: PrepareJobConfig;
  readonly payload: unknown;
  /** Whether the caller has said what happens to the job's steps. */
  readonly hasStepsChoice: boolean;
}

/** The values that a correction writes, as JSON text. */
export type CorrectedJob = { readonly id: number } & Pick<NewJob, "payload" | "tags">;

type Tags = Readonly<Record<string, string>>;

/** The values that a definition derives from a payload. */
interface DerivedValues
  extends Pick<NewJob, "idempotencyKey" | "orderingKey" | "limitKey" | "sequenceNumber"> {
  readonly tags: Tags | null;
}

/** A stored job whose payload may be corrected. */
export interface JobToCorrect extends DerivedValues {
  readonly id: number;
  readonly name: string;
  readonly queue: string;
  readonly payload: unknown;
  readonly context: unknown;
  /** Whether it may have used a step key. */
  readonly hasSteps: boolean;
}

/**
 * A step has no row if it threw, or if its attempt was cut short. Only an error that it threw names
 * it, so any attempt that timed out, lost its worker or was cancelled counts.
 */
const MAY_HAVE_UNSTORED_STEP_SQL = `(
  error_history @? '$[*] ? (exists(@.step) || @.code like_regex "^(ATTEMPT_TIMED_OUT|LEASE_|WORKER_STOPPING|JOB_CANCELLED)")'
  or (${hasOutcome("cancelled")} and attempts > 0 and error_history -> -1 -> 'attempt' is distinct from to_jsonb(attempts))
) is true`;

const READ_JOB_TO_CORRECT = statement(
  "read_job_to_correct",
  `
  select json_build_object(
    'id', id, 'name', name, 'queue', queue, 'payload', payload, 'context', context, 'tags', tags,
    'idempotencyKey', idempotency_key, 'orderingKey', ordering_key, 'limitKey', ${displayLimitKeySql()}, 'sequenceNumber', sequence_number,
    'hasSteps', ${MAY_HAVE_UNSTORED_STEP_SQL}
      or (select id from {steps} as step where job_id = job.id and kind <> 'start' and ${belongsToCurrentJob("step")} limit 1) is not null
  )::text as job
  from {jobs} as job where id = $id::bigint`,
);

/** Takes no locks. Returns undefined if there is no such job. */
export async function readJobToCorrect(
  executor: Executor,
  tables: TableNames,
  id: number,
): Promise<JobToCorrect | undefined> {
  const [row] = await executor.run(READ_JOB_TO_CORRECT(tables, { id }));
  return row && JSON.parse(String(row["job"]));
}

/**
 * Validates the correction, if any, of a planned requeue. The job is read after its row version,
 * so if it has changed or gone in between, the requeue writes nothing.
 */
export async function prepareCorrection(
  executor: Executor,
  tables: TableNames,
  planned: { readonly id: number } | undefined,
  correction: Correction | undefined,
): Promise<CorrectedJob | undefined> {
  if (planned === undefined || correction === undefined) return undefined;
  const job = await readJobToCorrect(executor, tables, planned.id);
  return job && correctJob(job, correction);
}

/**
 * Checks a corrected payload as an enqueue with the job's queue and context would.
 *
 * @throws {QueueError} The errors of `enqueue`, `INVALID_PAYLOAD` if a key would change, or
 * `INVALID_OPTION` if the job has steps and the caller made no choice about them.
 */
function correctJob(job: JobToCorrect, correction: Correction): CorrectedJob {
  const { queue: config, payload, hasStepsChoice } = correction;
  const name = currentJobName(config.jobs, job.name);
  const options = {
    queue: job.queue,
    [PREPARSED_PAYLOAD]: { context: JSON.stringify(job.context) },
  };
  const { prepared, listedTags } = prepareAndListTags(config, name, payload, options);
  const [before, after] = [deriveFromStoredPayload(config, name, job), toDerivedValues(prepared)];
  const orderingLabel = config.jobs[name]?.debounce ? "debounce key" : "ordering key";
  for (const [label, read] of fixedValues(orderingLabel)) {
    const [stored, wanted] = [read(job), read(after)];
    // A stored value may have been passed by the caller, or derived by older code. It then differs
    // from what both payloads give.
    const previous = before === undefined ? (stored ?? wanted) : read(before);
    if (wanted === stored || wanted === previous) continue;
    throw new QueueError(
      "INVALID_PAYLOAD",
      `Payload of job ${job.id} would change its ${label} from ${formatValue(previous)} to ${formatValue(wanted)}, which a requeue cannot do. Keep the fields that it is derived from, or enqueue a new job.`,
    );
  }
  if (job.hasSteps && !hasStepsChoice)
    throw usageError(
      `Job ${job.id} may have run steps with its old payload. Choose keepSteps (--keep-steps) to keep their results, fromStart (--from-start) to run them all again, or from (--from) to run some again.`,
    );
  return {
    id: job.id,
    payload: prepared.payload,
    tags: mergeTags(name, job, before, { ...after, listedTags }),
  };
}

/** Also returns the names that the `tags` function gave, including those without a value. */
function prepareAndListTags(...[config, name, payload, options]: Parameters<typeof prepareJob>): {
  readonly prepared: NewJob;
  readonly listedTags: readonly string[];
} {
  const definition = getDefinition(config.jobs, name);
  const { tags } = definition;
  let listedTags: readonly string[] = [];
  const listTags: typeof tags =
    tags &&
    ((...args) => {
      const result = tags(...args);
      listedTags = Object.keys(result ?? {});
      return result;
    });
  const jobs = { [name]: { ...definition, tags: listTags } };
  return { prepared: prepareJob({ ...config, jobs }, name, payload, options), listedTags };
}

type ReadValue = (values: DerivedValues) => string | number | null;

/** The values that other jobs, limits and access checks rely on. */
const fixedValues = (orderingLabel: string): readonly (readonly [string, ReadValue])[] => [
  ["tenant", ({ tags }) => tags?.["tenant"] ?? null],
  ["idempotency key", ({ idempotencyKey }) => idempotencyKey],
  [orderingLabel, ({ orderingKey }) => orderingKey],
  ["sequence number", ({ sequenceNumber }) => sequenceNumber],
  ["limit key", ({ limitKey }) => limitKey],
];

const formatValue = (value: string | number | null): string =>
  value === null
    ? "none"
    : typeof value === "string" && !value.includes('"')
      ? `"${value}"`
      : String(value);

const toDerivedValues = (job: NewJob): DerivedValues => ({
  ...job,
  tags: JSON.parse(job.tags ?? "null"),
});

/** What today's definition derives from the old payload, or undefined if it cannot. */
function deriveFromStoredPayload(
  config: PrepareJobConfig,
  name: string,
  { queue, payload, context }: JobToCorrect,
): DerivedValues | undefined {
  const read = parseStoredPayload(getDefinition(config.jobs, name), payload);
  // Even an invalid payload usually has the fields that the keys need.
  const output = read.ok ? read.output : payload;
  const parsed = { output, stored: "", input: "", context: JSON.stringify(context) };
  try {
    return toDerivedValues(
      prepareJob(config, name, payload, { queue, [PREPARSED_PAYLOAD]: parsed }),
    );
  } catch {
    // The old payload is known to be bad, and is about to be replaced.
    return undefined;
  }
}

/**
 * Changes only the tags that the two payloads derive differently, so tags passed from SQL stay. If
 * nothing can be derived from the old payload, it changes all of `listedTags`.
 */
function mergeTags(
  name: string,
  job: DerivedValues,
  before: DerivedValues | undefined,
  after: DerivedValues & { readonly listedTags: readonly string[] },
): string | null {
  const [previous, wanted] = [toTagMap(before), toTagMap(after)];
  const kept = [...toTagMap(job)].filter(
    ([tag]) =>
      tag === "tenant" ||
      (before ? previous.get(tag) === wanted.get(tag) : !after.listedTags.includes(tag)),
  );
  const tags = [...wanted, ...kept];
  return tags.length === 0 ? null : serializeTags(`Job "${name}": tags`, Object.fromEntries(tags));
}

const toTagMap = (values: DerivedValues | undefined): ReadonlyMap<string, string> =>
  new Map(Object.entries(values?.tags ?? {}));
