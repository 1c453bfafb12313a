import type { Executor, Row } from "../../drizzle/executor.js";
import type { StepKind } from "../../tables/step-kinds.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Attempt, FENCE, fenceValues } from "../fence.js";
import { template } from "../template.js";
import { valueText } from "./child-ends.js";
import { isLeftOver, isOwnStep } from "./left-over.js";

/** A step that has ended. */
export interface EndedStep {
  readonly kind: StepKind;
  readonly name: string;
  /** Its place in the order in which the steps of the job have ended. */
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

const WAITS: readonly unknown[] = ["sleep", "message", "jobs", "retry"] satisfies StepKind[];

const readWait = ({ kind, name, due, open, position, races_lost }: Row): StoredWait => ({
  kind: kind as StepKind,
  name: String(name),
  dueInMs: due === null ? null : Number(due),
  state: open === true ? "open" : position === null ? "lost" : "over",
  racesLost: Number(races_lost ?? 0),
});

const text = `
  -- They would take the names of this job's steps.
  with left_over as (delete from {steps} as step where job_id = $id::bigint and ${isLeftOver("step")})
  select step.id::text as id, kind, name, position, races_lost, ended_at is null as open,
    case when position is not null then ${valueText} end as value,
    date_part('epoch', due_at - statement_timestamp()) * 1000 as due,
    case when kind = 'step' then date_part('epoch', step.ended_at - step.started_at) * 1000 end as took
  from (select from {jobs} where id = $id::bigint and ${FENCE} limit 1) as job
  left join {steps} as step on job_id = $id::bigint and ${isOwnStep("step")}`;

/**
 * Reads the steps of a job, and deletes those that an earlier job of its id has left over. Every run does
 * that before its first step, so the other statements of a run need not look for such rows.
 *
 * @returns A function that answers undefined where the attempt does not hold the job any more.
 */
export function loadSteps(
  tables: TableNames,
): (executor: Executor, attempt: Attempt) => Promise<JobSteps | undefined> {
  const prepared = template("load_steps", text, tables);
  return async (executor, attempt) => {
    const found = await executor.run(prepared.bind(fenceValues(attempt)));
    if (found.length === 0) return undefined;
    const rows = found.filter(({ id }) => id !== null);
    const starts = rows.filter(({ kind }) => kind === "start");
    return {
      ended: readEndedSteps(rows),
      waits: rows.filter(({ kind }) => WAITS.includes(kind)).map(readWait),
      startId: Math.max(0, ...starts.map(({ id }) => Number(id))),
      longestMs: Math.max(0, ...rows.map(({ took }) => Number(took ?? 0))),
    };
  };
}
