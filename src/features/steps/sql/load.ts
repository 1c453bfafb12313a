/** Loads the steps that a job's earlier runs have stored. */

import type { Row } from "../../../db/executor.js";
import { MAX_BATCH_CHARS } from "../../../db/statements/batcher.js";
import { statement } from "../../../db/statements/statement.js";
import {
  belongsToCurrentJob,
  isOrphanedStep,
  isWaitStepKind,
  type StepKind,
} from "../../../row/steps.js";
import {
  attemptParams,
  type BatchQuery,
  batchItemCte,
  batchLimitSql,
  IS_CLAIM_CURRENT,
  readBatchResults,
  type StepRequest,
} from "./batch.js";
import { STEP_VALUE_TEXT_SQL } from "./children.js";

export interface FinishedStep {
  readonly kind: StepKind;
  readonly name: string;
  /** The step's sequence number in the job's completion order. */
  readonly position: number;
  /** The step's value, parsed from JSON. Undefined if the step returned undefined. */
  readonly value?: unknown;
}

export interface StoredWait {
  readonly kind: StepKind;
  readonly name: string;
  /** Null if the wait has no deadline. */
  readonly dueInMs: number | null;
  /** `open`: still waiting. `over`: finished. `lost`: lost a `step.race`, and has no value. */
  readonly state: "open" | "over" | "lost";
  readonly racesLost: number;
}

export interface JobSteps {
  /** The finished steps, in completion order. */
  readonly ended: readonly FinishedStep[];
  readonly waits: readonly StoredWait[];
  /** The id of the step row that marks the job's latest restart, or 0 if it never started over. */
  readonly restartId: number;
  /** The duration of the slowest step callback, or 0 if there is none. */
  readonly longestStepMs: number;
  /** How long ago the first step since the latest restart began, in milliseconds. @default 0 */
  readonly firstStepAgeMs?: number;
}

/**
 * Parses the finished steps and sorts them in completion order. Sorting happens here instead of in
 * SQL because values can be large.
 */
export const readFinishedSteps = (rows: readonly Row[]): readonly FinishedStep[] =>
  rows
    .filter(({ position }) => position !== null)
    .map(({ kind, name, position, value }) => ({
      kind: kind as StepKind,
      name: String(name),
      position: Number(position),
      ...(typeof value === "string" && { value: JSON.parse(value) }),
    }))
    .sort((a, b) => a.position - b.position);

const readWait = ({ kind, name, due, open, position, races_lost }: Row): StoredWait => ({
  kind: kind as StepKind,
  name: String(name),
  dueInMs: due === null ? null : Number(due),
  state: open === true ? "open" : position === null ? "lost" : "over",
  racesLost: Number(races_lost ?? 0),
});

function readJobSteps(found: readonly Row[]): JobSteps {
  const rows = found.filter(({ id }) => id !== null);
  const starts = rows.filter(({ kind }) => kind === "start");
  // Steps that a requeue with `from` kept are older than the time that the job spent failed.
  const startAgeMs = Math.min(...starts.map(({ age }) => Number(age)));
  const ages = rows.map(({ age }) => Number(age ?? 0)).filter((age) => age < startAgeMs);
  return {
    ended: readFinishedSteps(rows),
    waits: rows.filter(({ kind }) => isWaitStepKind(kind)).map(readWait),
    restartId: Math.max(0, ...starts.map(({ id }) => Number(id))),
    longestStepMs: Math.max(0, ...rows.map(({ took }) => Number(took ?? 0))),
    firstStepAgeMs: Math.max(0, ...ages),
  };
}

/** SQL for the approximate size of a step in the response. */
const STEP_BYTES_SQL = "100 + octet_length(name) + coalesce(octet_length(value::text), 0)";

const LOAD_STEPS = statement(
  "load_steps",
  `
  with ${batchItemCte({}, batchLimitSql(MAX_BATCH_CHARS, STEP_BYTES_SQL))},
  -- Stale steps of an earlier job with the same id would collide with the step names of this job.
  stale_deleted as (
    delete from {steps} where id = any(array(
      select step.id from item cross join lateral (
        select id from {steps} as step where job_id = item.job_id and ${isOrphanedStep("step", "item.job_id")} offset 0
      ) as step
    ))
  )
  select nth::int, case when job.id is null then 'lost' end as rejection, step.*
  from item
  left join lateral (select id from {jobs} where ${IS_CLAIM_CURRENT} limit 1) as job on true
  left join lateral (
    select id::text, kind, name, position, races_lost, ended_at is null as open,
      case when position is not null then ${STEP_VALUE_TEXT_SQL} end as value,
      date_part('epoch', due_at - statement_timestamp()) * 1000::float8 as due,
      case when kind = 'step' then date_part('epoch', ended_at - started_at) * 1000::float8 end as took,
      date_part('epoch', statement_timestamp() - case kind when 'start' then ended_at else started_at end) * 1000::float8 as age
    from {steps} as step where job_id = job.id and ${belongsToCurrentJob("step", "job.id")} offset 0
  ) as step on true`,
);

/**
 * Loads the steps of several jobs, and deletes stale steps left by earlier jobs with the same ids.
 * Every run calls this before its first step, so other statements can ignore stale rows. Even a
 * first run must call it: the job may have been cancelled and requeued from scratch, which changes
 * its step keys.
 *
 * Once the response reaches its size limit, the remaining jobs are left for the next batch.
 *
 * @returns Undefined for an attempt that has lost its lease.
 */
export const loadSteps: BatchQuery<StepRequest, JobSteps> = async (executor, tables, loads) => {
  const rows = await executor.run(LOAD_STEPS(tables, attemptParams(loads)));
  return readBatchResults(loads.length, rows, readJobSteps);
};
