import type { Executor, Row, Value } from "../../drizzle/executor.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import type { StepKind } from "../../tables/step-kinds.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Attempt, FENCE, fenceValues } from "../fence.js";
import { template } from "../template.js";
import { openChildOf } from "./open-children.js";
import { UNHEARD_MESSAGES } from "./taken-messages.js";

/** What is written of a step: that it has ended, or that the job waits for it. */
export interface NewStep {
  readonly kind: StepKind;
  readonly name: string;
  /** Its place in the order in which the steps of the job have ended; null: the job waits for it. */
  readonly position: number | null;
  /** The highest position that the function had got when it took the step. */
  readonly afterPosition?: number | undefined;
  /** JSON text; null for undefined. */
  readonly value?: string | null;
  /** How long ago its function began, in milliseconds. */
  readonly tookMs?: number;
  /** When a sleep is over or a wait times out, in milliseconds from now, or as ISO 8601. */
  readonly dueInMs?: number | null;
  readonly dueAt?: string | null;
  readonly message?: string | null;
  readonly key?: string | null;
}

/** The step as it stands. */
export interface WrittenStep {
  readonly id: number;
  /** JSON text, as later runs read it; null for undefined. */
  readonly value: string | null;
  /** How long until it is due, in milliseconds; null: it has no time. */
  readonly dueInMs: number | null;
  /** Whether somebody has asked to cancel the job. */
  readonly isCancelled: boolean;
  /** Whether a message or the end of children has come for an open wait. Only told with `isBesideWaits`. */
  readonly hasNews: boolean;
}

/** What a run knows when it writes a step. */
export interface WriteHints {
  /** It is sent for the first time, and this attempt has committed another step: then the job has all its attempts. */
  readonly isNext?: boolean;
  /** The job has open waits. */
  readonly isBesideWaits?: boolean;
}

const held = (columns: string): string => `
    select ${columns}, cancel_requested_at is not null as is_cancelled from {jobs}
    where id = $id::bigint and ${FENCE} and ${hasStatus("running")}
      and ${hasLiveLease()}
    for no key update`;

/**
 * Invariant: a step is written by the attempt that holds the job, or not at all. The row of the job is locked
 * until the step is committed, so no other worker can take the job in between.
 *
 * Each step gives the job all its attempts again, since they count what fails without any progress.
 */
export const heldForStep = (isProgress = "true"): string => `
  held as materialized (
    ${held("id, created_at, attempts > 1 or expired_leases > 0 as has_failures")}
  ),
  progressed as (
    update {jobs} as job
    set attempts = 1, expired_leases = 0
    where id in (select id from held where has_failures) and ${isProgress}
  )`;

const startedAt = "statement_timestamp() - $took_ms::float8 * interval '1 millisecond'";

/** Whether a look at the job's waits would find more than times that are over. These the run knows by itself. */
const hasNews = `exists (
    select from {steps} as wait where job_id = $id::bigint and ended_at is null and case
      when message is not null then (select id from (${UNHEARD_MESSAGES}) as message limit 1) is not null
      when children is not null then (${openChildOf("wait")}) is null
    end
  )`;

/** Each pause of a step takes the row of the last one. */
const ofPause = (column: string): string =>
  `${column} = case when step.kind = 'retry' then excluded.${column} else step.${column} end`;

const general = (isBesideWaits: boolean): string => `
  with ${heldForStep()}
  insert into {steps} as step (job_id, job_created_at, kind, name, position, after_position, value, started_at, ended_at, due_at, message, key)
  select id, created_at, $kind::text, $name::text, $position::int, $after_position::int, $value::text::jsonb, ${startedAt},
    case when $position::int is not null then statement_timestamp() end,
    coalesce($due_at::text::timestamptz, statement_timestamp() + $due_in_ms::float8 * interval '1 millisecond'),
    $message::text, $key::text
  from held
  -- Any row but a pause was written by this statement, whose answer was lost: nobody else writes under this claim.
  on conflict (job_id, kind, name) do update set ${["value", "position", "started_at", "ended_at", "due_at"].map(ofPause).join(", ")}
  returning step.id::text as id, step.value::text as value, (date_part('epoch', step.due_at - statement_timestamp()) * 1000)::text as due,
    (select is_cancelled from held) as cancelled${isBesideWaits ? `, ${hasNews} as news` : ""}`;

/** The commonest case: a function has ended. It gives back no attempts and expects no conflict, which makes it cheaper. */
const next = `
  with held as materialized (${held("id, created_at")})
  insert into {steps} (job_id, job_created_at, kind, name, position, after_position, value, started_at, ended_at)
  select id, created_at, $kind::text, $name::text, $position::int, $after_position::int, $value::text::jsonb, ${startedAt}, statement_timestamp()
  from held
  returning id::text as id, value::text as value, (select is_cancelled from held) as cancelled`;

/**
 * Writes a step.
 *
 * @returns A function that answers undefined where the attempt does not hold the job any more: then nothing was written.
 */
export function writeStep(
  tables: TableNames,
): (
  executor: Executor,
  attempt: Attempt,
  step: NewStep,
  hints?: WriteHints,
) => Promise<WrittenStep | undefined> {
  const anyStep = template("write_step", general(false), tables);
  const besideWaits = template("write_step_beside_waits", general(true), tables);
  const nextStep = template("write_next_step", next, tables);
  return async (executor, attempt, step, { isNext, isBesideWaits } = {}) => {
    const alone = isNext && step.position !== null ? nextStep : anyStep;
    const prepared = isBesideWaits ? besideWaits : alone;
    const values = { ...fenceValues(attempt), ...valuesOf(step) };
    const [row] = await executor.run(prepared.bind(values));
    return row && readWritten(row);
  };
}

const valuesOf = (step: NewStep): Record<string, Value> => ({
  kind: step.kind,
  name: step.name,
  position: step.position,
  after_position: step.afterPosition ?? null,
  value: step.value ?? null,
  took_ms: step.tookMs ?? 0,
  due_in_ms: step.dueInMs ?? null,
  due_at: step.dueAt ?? null,
  message: step.message ?? null,
  key: step.key ?? null,
});

const readWritten = ({ id, value, due = null, cancelled, news }: Row): WrittenStep => ({
  id: Number(id),
  value: value as string | null,
  dueInMs: due === null ? null : Number(due),
  isCancelled: cancelled === true,
  hasNews: news === true,
});
