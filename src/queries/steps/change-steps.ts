import type { Executor } from "../../drizzle/executor.js";
import type { StepKind } from "../../tables/step-kinds.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Attempt, fenceValues } from "../fence.js";
import { template } from "../template.js";
import { heldForStep } from "./write-step.js";

/** Names a row among the steps of a job. */
export interface StepName {
  readonly kind: StepKind;
  readonly name: string;
}

/** An error of a step that the function has gone past. */
export interface NewError {
  readonly name: string;
  readonly position: number;
  /** The highest position that the function had got when it took the step. */
  readonly afterPosition?: number | undefined;
  readonly value: unknown;
  /** Whether it is the last failure of a step with options, to which a requeue may give new tries. */
  readonly isFinal: boolean;
  /** How long ago the step's function began and threw, in milliseconds. */
  readonly startedAgoMs: number;
  readonly endedAgoMs: number;
}

/** A wait that has lost a race, or is open again after that. */
export interface RacedWait extends StepName {
  readonly isLost: boolean;
  readonly racesLost: number;
}

/** Changes of a job's steps that are no progress. */
export interface StepChanges {
  readonly errors: readonly NewError[];
  readonly forgotten: readonly StepName[];
  readonly raced: readonly RacedWait[];
}

const ago = (ms: string): string => `statement_timestamp() - "${ms}" * interval '1 millisecond'`;

const text = `
  with ${heldForStep("false")},
  stored as (
    insert into {steps} (job_id, job_created_at, kind, name, position, after_position, value, has_failed, started_at, ended_at)
    select id, created_at, 'error', name, position, "afterPosition", value, "isFinal", ${ago("startedAgoMs")}, ${ago("endedAgoMs")}
    from held, jsonb_to_recordset($errors::text::jsonb)
      as error(name text, position int, "afterPosition" int, value jsonb, "isFinal" boolean, "startedAgoMs" float8, "endedAgoMs" float8)
    -- Also a row that a requeue of 0.2.0 has opened, as if it were a wait.
    on conflict (job_id, kind, name) do update
    set position = excluded.position, after_position = excluded.after_position, value = excluded.value, has_failed = excluded.has_failed,
      started_at = excluded.started_at, ended_at = excluded.ended_at
  ),
  forgotten as (
    delete from {steps} as step
    using jsonb_to_recordset($forgotten::text::jsonb) as gone(kind text, name text)
    where job_id = $id::bigint and step.kind = gone.kind and step.name = gone.name and exists (select from held)
  ),
  raced as (
    -- A wait for children keeps its value: that tells which of them were done, should their rows be pruned.
    update {steps} as step
    set ended_at = case when "isLost" then statement_timestamp() end, races_lost = nullif("racesLost", 0), position = null,
      has_failed = false, message_id = null, value = case when message is null then value end
    from jsonb_to_recordset($raced::text::jsonb) as wait(kind text, name text, "isLost" boolean, "racesLost" int)
    where job_id = $id::bigint and step.kind = wait.kind and step.name = wait.name and exists (select from held)
  )
  select id::text as id from held`;

/**
 * Stores and forgets errors, and ends the waits that have lost a race. It may be sent twice.
 *
 * @returns A function that answers whether the attempt still holds the job. Otherwise nothing was written.
 */
export function changeSteps(
  tables: TableNames,
): (executor: Executor, attempt: Attempt, changes: StepChanges) => Promise<boolean> {
  const prepared = template("change_steps", text, tables);
  return async (executor, attempt, { errors, forgotten, raced }) => {
    const values = {
      ...fenceValues(attempt),
      errors: JSON.stringify(errors),
      forgotten: JSON.stringify(forgotten),
      raced: JSON.stringify(raced),
    };
    return (await executor.run(prepared.bind(values))).length > 0;
  };
}
