/** The statements that write and change the steps of runs. Each is under the fence (`attempts-sql.ts`). */

import type { Executor, Row } from "../../db/executor.js";
import type { Answers } from "../../db/gathering.js";
import { ACCEPT, isAccepted, reasonOfRefusal, refusal } from "../../db/refusal.js";
import { integerList, statement, statementByShape, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { LEASE_LOST } from "../../engine/attempt/commit-sql.js";
import type { WayOfFeature } from "../../engine/settle/sql.js";
import { FENCE, fenceValues } from "../../row/fence.js";
import type { NewJob } from "../../row/insert.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import {
  firstWaitEnds,
  firstWaitIsFor,
  IS_OPEN_WAIT,
  openChildOf,
  type StepKind,
} from "../../row/steps.js";
import { toWaiting } from "../../row/transitions.js";
import {
  HELD,
  items,
  itemValues,
  type OfAttempt,
  progressed,
  readAnswers,
} from "./attempts-sql.js";
import { UNHEARD_MESSAGES } from "./messages-sql.js";

/** What is written of a step: that it has ended, or that the job waits for it. */
export interface NewStep {
  readonly kind: StepKind;
  readonly name: string;
  /** Its number in the order in which the steps of the job have ended; null: the job waits for it. */
  readonly position: number | null;
  /** JSON text; null for undefined. */
  readonly value?: string | null;
  /** How long ago its function began, in milliseconds. */
  readonly tookMs?: number;
  /** When a sleep is over or a wait times out, in milliseconds from now, or as ISO 8601. */
  readonly dueInMs?: number | null;
  readonly dueAt?: string | null;
  readonly message?: string | null;
  readonly key?: string | null;
  /** The tenant of a wait for a message. Without one, it hears all. Only {@link writeSteps} writes it. */
  readonly tenant?: string | null;
  /** The jobs that are inserted with it, and that it waits for (`new-children-sql.ts`). */
  readonly children?: readonly NewJob[];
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
  /** The ids of its `children`, in their order. */
  readonly childIds?: readonly number[];
}

/** A step that an attempt writes, and what its run knows by then. */
export interface StepWrite extends OfAttempt {
  readonly step: NewStep;
  /** The highest position that the function had got when it took the step. */
  readonly afterPosition?: number | undefined;
  /** This attempt has committed another step, so the job has all its attempts. */
  readonly isNext?: boolean;
  /** The job has open waits. */
  readonly isBesideWaits?: boolean;
}

/** The types of what is written of a step, by the names of their parameters. */
const COLUMNS = {
  kind: "text",
  name: "text",
  position: "int",
  after_position: "int",
  value: "text",
  took_ms: "float8",
  due_in_ms: "float8",
  due_at: "text",
  message: "text",
  key: "text",
} as const;

type Column = keyof typeof COLUMNS;

const valuesOf = ({ step, afterPosition }: StepWrite): Record<Column, string | number | null> => ({
  kind: step.kind,
  name: step.name,
  position: step.position,
  after_position: afterPosition ?? null,
  value: step.value ?? null,
  took_ms: step.tookMs ?? 0,
  due_in_ms: step.dueInMs ?? null,
  due_at: step.dueAt ?? null,
  message: step.message ?? null,
  key: step.key ?? null,
});

/** Each pause of a step takes the row of the last one. */
const ofPause = (column: string): string =>
  `${column} = case when step.kind = 'retry' then excluded.${column} else step.${column} end`;

/** Inserts a step for each row of `held`. `of` gives the SQL for each of the {@link COLUMNS}. `more` names further columns of `held`. */
const insertSteps = (of: (column: Column) => string, more = ""): string => `
  insert into {steps} as step (job_id, job_created_at, kind, name, position, after_position, value, started_at, ended_at, due_at, message, key${more})
  select job_id, created_at, ${of("kind")}, ${of("name")}, ${of("position")}, ${of("after_position")}, ${of("value")}::jsonb,
    statement_timestamp() - ${of("took_ms")} * interval '1 millisecond',
    case when ${of("position")} is not null then statement_timestamp() end,
    coalesce(${of("due_at")}::timestamptz, statement_timestamp() + ${of("due_in_ms")} * interval '1 millisecond'),
    ${of("message")}, ${of("key")}${more}
  from held
  -- Any row but a pause was written by this statement, whose answer was lost: nobody else writes under this claim.
  on conflict (job_id, kind, name) do update set ${["value", "position", "started_at", "ended_at", "due_at"].map(ofPause).join(", ")}
  returning step.id::text as id, step.value::text as value, (date_part('epoch', step.due_at - statement_timestamp()) * 1000)::text as due`;

/** Whether a look at the job's waits would find more than times that are over. These the run knows by itself. */
const hasNews = (jobId: string): string => `(
    select id from {steps} as wait where job_id = ${jobId} and ${IS_OPEN_WAIT} and case
      when message is not null then (select id from (${UNHEARD_MESSAGES}) as message limit 1) is not null
      when children is not null then (${openChildOf("wait")}) is null
    end
    -- Not "exists", which may be planned as a hash of the whole table.
    limit 1
  ) is not null`;

const readWritten = ({ id, value, due, cancelled, news }: Row): WrittenStep => ({
  id: Number(id),
  value: value as string | null,
  dueInMs: typeof due === "string" ? Number(due) : null,
  isCancelled: cancelled === true,
  hasNews: news === true,
});

/** What at least one of the steps in a statement needs. */
interface WritesShape {
  readonly isBesideWaits: boolean;
  readonly hasTenant: boolean;
}

const WRITE_STEPS = statementByShape<WritesShape>(
  ({ isBesideWaits, hasTenant }) =>
    `write_steps${isBesideWaits ? "_beside_waits" : ""}${hasTenant ? "_of_tenants" : ""}`,
  ({ isBesideWaits, hasTenant }) => `
  with ${items({ ...COLUMNS, ...(isBesideWaits && { is_beside_waits: "boolean" }), ...(hasTenant && { tenant: "text" }) })}, ${HELD}, ${progressed()},
  written as (${insertSteps((column) => column, hasTenant ? ", tenant" : "")}, job_id)
  select nth::int, answer, written.id, written.value, due, is_cancelled as cancelled
    ${isBesideWaits ? `, case when is_beside_waits then ${hasNews("written.job_id")} end as news` : ""}
  -- A full join cannot be a nested loop, which would compare each item with each step.
  from tried full join written on written.job_id = case when answer is null then tried.job_id end`,
);

/**
 * Writes one step for each attempt. It may be sent twice.
 *
 * @returns Undefined for an attempt that does not hold its job any more. Then nothing was written for it.
 */
export async function writeSteps(
  executor: Executor,
  tables: TableNames,
  writes: readonly StepWrite[],
): Promise<Answers<WrittenStep | undefined>> {
  const steps = writes.map(valuesOf);
  const lists = Object.entries(COLUMNS).map(([column, type]) => {
    const list = steps.map((step) => step[column as Column]);
    return [column, type === "text" ? textList(list as string[]) : integerList(list as number[])];
  });
  const beside = writes.map(({ isBesideWaits }) => (isBesideWaits ? 1 : 0));
  const hasTenant = writes.some(({ step }) => step.tenant != null);
  const shape = { isBesideWaits: beside.includes(1), hasTenant };
  const rows = await executor.run(
    WRITE_STEPS(tables, shape, {
      ...itemValues(writes),
      ...Object.fromEntries(lists),
      is_beside_waits: integerList(beside),
      ...(hasTenant && { tenant: textList(writes.map(({ step }) => step.tenant ?? null)) }),
    }),
  );
  return readAnswers(writes.length, rows, ([row]) => readWritten(row));
}

/** Locks the job of one attempt. A transaction of the app may wait for that lock: it holds up no other job. */
const held = (columns = ""): string => `
  held as materialized (
    select id as job_id, created_at, cancel_requested_at is not null as is_cancelled${columns} from {jobs}
    where id = $id::bigint and ${FENCE} and ${hasStatus("running")} and ${hasLiveLease()}
    for no key update
  )`;

/** The reason for which a step is refused if somebody has asked to cancel its job. */
const CANCELLED = "cancelled";

const VERDICT = `coalesce(
  (select case when is_cancelled then ${refusal(CANCELLED)} else ${ACCEPT} end from held), ${refusal(LEASE_LOST)}
)`;

/** Answers what `insert` has written, or refuses. The join gives the condition a row also if nothing was written. */
const orRefuse = (insert: string): string => `
  written as (${insert})
  select written.* from (select) as one left join written on true where ${isAccepted(VERDICT)}`;

const general = (isBesideWaits: boolean): string => `
  with ${held(", attempts > 1 or expired_leases > 0 as has_failures")}, ${progressed()}, ${orRefuse(`
    ${insertSteps((column) => `$${column}::${COLUMNS[column]}`)}${isBesideWaits ? `, ${hasNews("$id::bigint")} as news` : ""}`)}`;

const WRITE_STEP = statement("write_step", general(false));
const WRITE_STEP_BESIDE_WAITS = statement("write_step_beside_waits", general(true));

/** The commonest case: a function has ended. It gives back no attempts and expects no conflict, which makes it cheaper. */
const WRITE_NEXT_STEP = statement(
  "write_next_step",
  `
  with ${held()}, ${orRefuse(`
    insert into {steps} (job_id, job_created_at, kind, name, position, after_position, value, started_at, ended_at)
    select job_id, created_at, $kind::text, $name::text, $position::int, $after_position::int, $value::text::jsonb,
      statement_timestamp() - $took_ms::float8 * interval '1 millisecond', statement_timestamp()
    from held
    returning id::text as id, value::text as value`)}`,
);

/**
 * Writes one step, in a transaction of the app. COMMIT may travel with the statement, so that errors if it refuses.
 *
 * @returns `cancelled` if somebody has asked to cancel the job, and undefined if the attempt does not hold it any more.
 * In both cases the transaction cannot be committed.
 */
export async function writeStep(
  executor: Executor,
  tables: TableNames,
  write: StepWrite,
): Promise<WrittenStep | "cancelled" | undefined> {
  const alone = write.isNext && write.step.position !== null ? WRITE_NEXT_STEP : WRITE_STEP;
  const bind = write.isBesideWaits ? WRITE_STEP_BESIDE_WAITS : alone;
  const values = { ...fenceValues(write.attempt), ...valuesOf(write) };
  try {
    const [row] = await executor.run(bind(tables, values));
    return row && readWritten(row);
  } catch (error) {
    const reason = reasonOfRefusal(error);
    if (reason === undefined) throw error;
    return reason === CANCELLED ? reason : undefined;
  }
}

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
export interface StepChanges extends OfAttempt {
  readonly errors: readonly NewError[];
  readonly forgotten: readonly StepName[];
  readonly raced: readonly RacedWait[];
}

const ago = (ms: string): string => `statement_timestamp() - "${ms}" * interval '1 millisecond'`;

/** The rows that a list of the held items names, each with the further fields of its entry. */
const named = (list: string, fields = ""): string => `
  select step.id, entry.* from held
  cross join lateral jsonb_to_recordset(changes -> '${list}') as entry(kind text, name text${fields})
  cross join lateral (
    select id from {steps} where job_id = held.job_id and kind = entry.kind and name = entry.name limit 1
  ) as step`;

const CHANGE_STEPS = statement(
  "change_steps",
  `
  with ${items({ changes: "jsonb" })}, ${HELD},
  stored as (
    insert into {steps} (job_id, job_created_at, kind, name, position, after_position, value, has_failed, started_at, ended_at)
    select job_id, created_at, 'error', name, position, "afterPosition", value, "isFinal", ${ago("startedAgoMs")}, ${ago("endedAgoMs")}
    from held, jsonb_to_recordset(changes -> 'errors')
      as error(name text, position int, "afterPosition" int, value jsonb, "isFinal" boolean, "startedAgoMs" float8, "endedAgoMs" float8)
    -- Also a row that a requeue of 0.2.0 has opened, as if it were a wait.
    on conflict (job_id, kind, name) do update
    set position = excluded.position, after_position = excluded.after_position, value = excluded.value, has_failed = excluded.has_failed,
      started_at = excluded.started_at, ended_at = excluded.ended_at
  ),
  forgotten as (delete from {steps} where id = any(array(select id from (${named("forgotten")}) as gone))),
  wait as materialized (${named("raced", ', "isLost" boolean, "racesLost" int')}),
  raced as (
    -- A wait for children keeps its value: that tells which of them were done, should their rows be pruned.
    update {steps} as step
    set ended_at = case when "isLost" then statement_timestamp() end, races_lost = nullif("racesLost", 0), position = null,
      has_failed = false, message_id = null, value = case when message is null then value end
    from wait where step.id = wait.id and step.id = any(array(select id from wait))
  )
  select nth::int, answer from tried`,
);

/** The JSON text in which changes are sent. */
export const changesText = ({ errors, forgotten, raced }: StepChanges): string =>
  JSON.stringify({ errors, forgotten, raced });

/**
 * Stores and forgets errors, and ends the waits that have lost a race. It may be sent twice.
 *
 * @returns Undefined for an attempt that does not hold its job any more. Then nothing was written for it.
 */
export async function changeSteps(
  executor: Executor,
  tables: TableNames,
  changes: readonly StepChanges[],
): Promise<Answers<true | undefined>> {
  const values = { ...itemValues(changes), changes: textList(changes.map(changesText)) };
  return readAnswers(changes.length, await executor.run(CHANGE_STEPS(tables, values)), () => true);
}

/** Settles a run that only waits. The job is queued, and due when its first open wait is over: then any claim takes it again. */
export const SETTLE_WAIT: WayOfFeature = () => ({
  set: toWaiting(firstWaitEnds("job"), firstWaitIsFor("job")),
});
