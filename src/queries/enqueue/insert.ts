import { inKeyTime } from "../key-time.js";
import { BLOCKED, KEEP_BOTH, KEEP_HEAD } from "../ordering/ordering.js";
import { inStepTime } from "../step-time.js";
import type { NewJob } from "./enqueue-parts.js";

/**
 * Every job gets its row by {@link insertSql}: a single one, those of a batch, a follow-up, and one
 * from the SQL function. So an option that has a line in {@link FIELDS} is stored on each of these ways.
 */

/** What only some jobs have. */
export type Feature = "debounced" | "ordered" | "keyed" | "ruled" | "limited" | "traced" | "child";

/**
 * The features of the jobs of one statement. An insert is planned at each call, so it names only the
 * columns of these features.
 */
export type Shape = readonly Feature[];

const HAS: Readonly<Record<Feature, (job: NewJob) => boolean>> = {
  debounced: (job) => job.maxDelayMs !== null,
  ordered: (job) => job.orderingKey !== null,
  keyed: (job) => job.idempotencyKey !== null,
  ruled: (job) => job.holdsKey !== null || job.sequenceNumber !== null,
  limited: (job) => job.limitKey !== null,
  traced: (job) => job.traceContext !== null,
  child: (job) => job.parentId !== undefined,
};

const FEATURES = Object.keys(HAS) as Shape;

/** The features that at least one of these jobs has, always in the same order. */
export const shapeOfJobs = (jobs: readonly NewJob[]): Shape =>
  FEATURES.filter((feature) => jobs.some(HAS[feature]));

/** A property of a new job that is stored as it is. */
export interface Field {
  readonly name: keyof NewJob;
  readonly column: string;
  readonly type: string;
  /** Left out if every job has the property. */
  readonly feature?: Feature;
}

const FIELDS: readonly Field[] = [
  { name: "queue", column: "queue", type: "text" },
  { name: "name", column: "name", type: "text" },
  { name: "payload", column: "payload", type: "jsonb" },
  { name: "priority", column: "priority", type: "smallint" },
  { name: "maxAttempts", column: "max_attempts", type: "integer" },
  { name: "orderingKey", column: "ordering_key", type: "text", feature: "ordered" },
  { name: "idempotencyKey", column: "idempotency_key", type: "text", feature: "keyed" },
  { name: "holdsKey", column: "holds_key", type: "boolean", feature: "ruled" },
  { name: "sequenceNumber", column: "sequence_number", type: "bigint", feature: "ruled" },
  { name: "limitKey", column: "fair_key", type: "text", feature: "limited" },
  { name: "traceContext", column: "trace_context", type: "jsonb", feature: "traced" },
  { name: "parentId", column: "parent_id", type: "bigint", feature: "child" },
];

/** The fields that jobs of this shape store. */
export const fieldsOf = (shape: Shape): readonly Field[] =>
  FIELDS.filter(({ feature }) => feature === undefined || shape.includes(feature));

/** SQL for the parameter that holds a field. JSON is sent as text, which every driver leaves alone. */
export const parameterOf = ({ name, type }: Field): string =>
  `$${name}::${type === "jsonb" ? "text::jsonb" : type}`;

/** Where an insert finds its jobs. Each value is SQL. */
export interface Source {
  readonly read: (field: Field) => string;
  /** When the job is due. */
  readonly dueAt: string;
  /** The hash of its input. Used if the shape is keyed. */
  readonly hash: string;
  /**
   * Whether it waits for another job of its ordering key. Used if the shape is ordered. Left out: it
   * always does, until a worker unblocks it.
   */
  readonly blockers?: string | undefined;
  /** Further values by their columns, such as an id that was drawn before. */
  readonly more?: Readonly<Record<string, string>>;
  /** What follows `from`. Left out for one job whose values need no table. */
  readonly from?: string;
}

/**
 * Leaves the first job of an idempotency key as it is. "do update" would lock its row until the
 * caller's transaction ends.
 */
const KEEP_FIRST =
  "on conflict (name, idempotency_key) where idempotency_key is not null do nothing";

/** Inserts nothing where another transaction has just taken a key. */
function onConflict(isKeyed: boolean, makesHeads: boolean): string {
  if (isKeyed) return makesHeads ? KEEP_BOTH : KEEP_FIRST;
  return makesHeads ? KEEP_HEAD : "";
}

/** SQL for the `available_at` of a job that is due at `dueAt`. A child is in step time, a job with a limit key in key time. */
export function availableAt(shape: Shape, dueAt: string, limitKey: string): string {
  const withoutKey = shape.includes("child") ? inStepTime(dueAt) : dueAt;
  if (!shape.includes("limited")) return withoutKey;
  return `case when ${limitKey} is null then ${withoutKey} else ${inKeyTime(dueAt)} end`;
}

/** A setting that lasts until its transaction ends: when that sent its first message. Empty or null otherwise. */
const FIRST_SENT = "drizzle_queue.first_sent_at";

/**
 * SQL for the `created_at` of a new job. A job hears the messages that were sent since then. So if its transaction has
 * sent one before, that time counts: both are committed at once, and their order must not matter.
 */
const CREATED_AT = `coalesce(nullif(current_setting('${FIRST_SENT}', true), '')::timestamptz, statement_timestamp())`;

/** SQL that notes the time of a message for {@link CREATED_AT}. JSON writes a time in one way, whatever `DateStyle` is. */
export const NOTE_FIRST_SENT = `set_config('${FIRST_SENT}', to_json(${CREATED_AT}) #>> '{}', true)`;

/** SQL that inserts jobs of a shape. The table is called `job` in `returning`. */
export function insertSql(shape: Shape, source: Source, returning: string): string {
  const { dueAt, hash, blockers, more, from } = source;
  const [isKeyed, isOrdered] = [shape.includes("keyed"), shape.includes("ordered")];
  const given = Object.fromEntries(
    fieldsOf(shape).map((field) => [field.column, source.read(field)]),
  );
  const row: Readonly<Record<string, string>> = {
    ...given,
    available_at: availableAt(shape, dueAt, given["fair_key"] ?? "null"),
    created_at: CREATED_AT,
    ...(shape.includes("limited") && {
      line_checked_at: `case when ${given["fair_key"]} is not null then statement_timestamp() end`,
    }),
    ...(isOrdered && {
      blockers: blockers ?? `case when ${given["ordering_key"]} is null then 0 else ${BLOCKED} end`,
    }),
    ...(isKeyed && { input_hash: hash }),
    ...more,
  };
  const values = Object.values(row).join(", ");
  return `
  insert into {jobs} as job (${Object.keys(row).join(", ")})${"id" in row ? " overriding system value" : ""}
  ${from === undefined ? `values (${values})` : `select ${values} from ${from}`}
  ${onConflict(isKeyed, isOrdered && blockers !== undefined)}
  returning ${returning}`;
}
