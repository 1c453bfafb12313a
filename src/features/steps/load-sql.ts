/** The statement by which runs read the steps of earlier runs. */

import type { Executor, Row } from "../../db/executor.js";
import { type Answers, MOST_LENGTH } from "../../db/gathering.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { isLeftOver, isOwnStep, isWait, type StepKind } from "../../row/steps.js";
import {
  IS_OF_ITEM,
  items,
  itemsThatFit,
  itemValues,
  type OfAttempt,
  readAnswers,
} from "./attempts-sql.js";
import { valueText } from "./children-sql.js";

/** A step that has ended. */
export interface EndedStep {
  readonly kind: StepKind;
  readonly name: string;
  /** Its number in the order in which the steps of the job have ended. */
  readonly position: number;
  /** What it gave, as JSON; undefined where that was undefined. */
  readonly value?: unknown;
}

/** A wait, whether or not it is over. */
export interface StoredWait {
  readonly kind: StepKind;
  readonly name: string;
  /** How long until it is due, in milliseconds; null: it has no time. */
  readonly dueInMs: number | null;
  /** `lost`: it has lost a race, and has no value. */
  readonly state: "open" | "over" | "lost";
  readonly racesLost: number;
}

/** All that is written of a job's steps. */
export interface JobSteps {
  /** In the order of their ends. */
  readonly ended: readonly EndedStep[];
  readonly waits: readonly StoredWait[];
  /** The row of the latest start anew; 0: there was none. */
  readonly startId: number;
  /** How long the function of the longest step took, in milliseconds; 0 without any. */
  readonly longestMs: number;
  /** How long ago the first step began, in milliseconds. @default 0 */
  readonly ageMs?: number;
}

/** Reads the rows of the steps that have ended, in the order of their ends. Sorted here, since the values may be large. */
export const readEndedSteps = (rows: readonly Row[]): readonly EndedStep[] =>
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
  return {
    ended: readEndedSteps(rows),
    waits: rows.filter(({ kind }) => isWait(kind)).map(readWait),
    startId: Math.max(0, ...starts.map(({ id }) => Number(id))),
    longestMs: Math.max(0, ...rows.map(({ took }) => Number(took ?? 0))),
    ageMs: Math.max(0, ...rows.map(({ age }) => Number(age ?? 0))),
  };
}

/** Roughly how many bytes a step takes in the answer. */
const bytes = "100 + octet_length(name) + coalesce(octet_length(value::text), 0)";

const LOAD_STEPS = statement(
  "load_steps",
  `
  with ${items({}, itemsThatFit(MOST_LENGTH, bytes))},
  -- They would take the names of this job's steps.
  left_over as (
    delete from {steps} where id = any(array(
      select step.id from item cross join lateral (
        select id from {steps} as step where job_id = item.job_id and ${isLeftOver("step", "item.job_id")} offset 0
      ) as step
    ))
  )
  select nth::int, case when job.id is null then 'lost' end as answer, step.*
  from item
  left join lateral (select id from {jobs} where ${IS_OF_ITEM} limit 1) as job on true
  left join lateral (
    select id::text, kind, name, position, races_lost, ended_at is null as open,
      case when position is not null then ${valueText} end as value,
      date_part('epoch', due_at - statement_timestamp()) * 1000 as due,
      case when kind = 'step' then date_part('epoch', ended_at - started_at) * 1000 end as took,
      case when kind <> 'start' then date_part('epoch', statement_timestamp() - started_at) * 1000 end as age
    from {steps} as step where job_id = job.id and ${isOwnStep("step", "job.id")} offset 0
  ) as step on true`,
);

/**
 * Reads the steps of jobs, and deletes those that earlier jobs of their ids have left over. Every run does
 * that before its first step, so the other statements of a run need not look for such rows. A job's first run does
 * it too: the job may have been cancelled and requeued anew, which has changed the keys of its steps.
 *
 * It takes no further job once the steps so far fill a statement.
 *
 * @returns Undefined for an attempt that does not hold its job any more.
 */
export async function loadSteps(
  executor: Executor,
  tables: TableNames,
  loads: readonly OfAttempt[],
): Promise<Answers<JobSteps | undefined>> {
  const rows = await executor.run(LOAD_STEPS(tables, itemValues(loads)));
  return readAnswers(loads.length, rows, readJobSteps);
}
