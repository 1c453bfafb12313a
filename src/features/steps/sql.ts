/** The statements of a run: it loads its steps, writes and changes them, and ends its waits. Each is under the fence. */

import type { Executor, Row } from "../../db/executor.js";
import type { Values } from "../../db/statement.js";
import { statement, statementByShape } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { WayOfFeature } from "../../engine/settle/sql.js";
import { type Attempt, FENCE, fenceValues } from "../../row/fence.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import {
  childCount,
  firstWaitEnds,
  firstWaitIsFor,
  isLeftOver,
  isOwnStep,
  isWait,
  openChildOf,
  type StepKind,
} from "../../row/steps.js";
import { toWaiting } from "../../row/transitions.js";
import { gatherChildEnds, valueText } from "./children-sql.js";
import { UNHEARD_MESSAGES } from "./messages-sql.js";

/** What is written of a step: that it has ended, or that the job waits for it. */
export interface NewStep {
  readonly kind: StepKind;
  readonly name: string;
  /** Its number in the order in which the steps of the job have ended; null: the job waits for it. */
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
const heldForStep = (isProgress = "true"): string => `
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

const WRITE_STEP = statement("write_step", general(false));
const WRITE_STEP_BESIDE_WAITS = statement("write_step_beside_waits", general(true));

/** The commonest case: a function has ended. It gives back no attempts and expects no conflict, which makes it cheaper. */
const WRITE_NEXT_STEP = statement(
  "write_next_step",
  `
  with held as materialized (${held("id, created_at")})
  insert into {steps} (job_id, job_created_at, kind, name, position, after_position, value, started_at, ended_at)
  select id, created_at, $kind::text, $name::text, $position::int, $after_position::int, $value::text::jsonb, ${startedAt}, statement_timestamp()
  from held
  returning id::text as id, value::text as value, (select is_cancelled from held) as cancelled`,
);

/**
 * Writes a step.
 *
 * @returns Undefined where the attempt does not hold the job any more: then nothing was written.
 */
export async function writeStep(
  executor: Executor,
  tables: TableNames,
  attempt: Attempt,
  step: NewStep & WriteHints,
): Promise<WrittenStep | undefined> {
  const alone = step.isNext && step.position !== null ? WRITE_NEXT_STEP : WRITE_STEP;
  const write = step.isBesideWaits ? WRITE_STEP_BESIDE_WAITS : alone;
  const [row] = await executor.run(write(tables, { ...fenceValues(attempt), ...valuesOf(step) }));
  return row && readWritten(row);
}

const valuesOf = (step: NewStep): Values => ({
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
}

/** Reads the rows of the steps that have ended, in the order of their ends. Sorted here, since the values may be large. */
const readEndedSteps = (rows: readonly Row[]): readonly EndedStep[] =>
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

const LOAD_STEPS = statement(
  "load_steps",
  `
  -- They would take the names of this job's steps.
  with left_over as (delete from {steps} as step where job_id = $id::bigint and ${isLeftOver("step")})
  select step.id::text as id, kind, name, position, races_lost, ended_at is null as open,
    case when position is not null then ${valueText} end as value,
    date_part('epoch', due_at - statement_timestamp()) * 1000 as due,
    case when kind = 'step' then date_part('epoch', step.ended_at - step.started_at) * 1000 end as took
  from (select from {jobs} where id = $id::bigint and ${FENCE} limit 1) as job
  left join {steps} as step on job_id = $id::bigint and ${isOwnStep("step")}`,
);

/**
 * Reads the steps of a job, and deletes those that an earlier job of its id has left over. Every run does
 * that before its first step, so the other statements of a run need not look for such rows.
 *
 * @returns Undefined where the attempt does not hold the job any more.
 */
export async function loadSteps(
  executor: Executor,
  tables: TableNames,
  attempt: Attempt,
): Promise<JobSteps | undefined> {
  const found = await executor.run(LOAD_STEPS(tables, fenceValues(attempt)));
  if (found.length === 0) return undefined;
  const rows = found.filter(({ id }) => id !== null);
  const starts = rows.filter(({ kind }) => kind === "start");
  return {
    ended: readEndedSteps(rows),
    waits: rows.filter(({ kind }) => isWait(kind)).map(readWait),
    startId: Math.max(0, ...starts.map(({ id }) => Number(id))),
    longestMs: Math.max(0, ...rows.map(({ took }) => Number(took ?? 0))),
  };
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
export interface StepChanges {
  readonly errors: readonly NewError[];
  readonly forgotten: readonly StepName[];
  readonly raced: readonly RacedWait[];
}

const ago = (ms: string): string => `statement_timestamp() - "${ms}" * interval '1 millisecond'`;

const CHANGE_STEPS = statement(
  "change_steps",
  `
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
  select id::text as id from held`,
);

/**
 * Stores and forgets errors, and ends the waits that have lost a race. It may be sent twice.
 *
 * @returns Whether the attempt still holds the job. Otherwise nothing was written.
 */
export async function changeSteps(
  executor: Executor,
  tables: TableNames,
  attempt: Attempt,
  { errors, forgotten, raced }: StepChanges,
): Promise<boolean> {
  const values = {
    ...fenceValues(attempt),
    errors: JSON.stringify(errors),
    forgotten: JSON.stringify(forgotten),
    raced: JSON.stringify(raced),
  };
  return (await executor.run(CHANGE_STEPS(tables, values))).length > 0;
}

/** The first message that each wait may take. If two wait for the same, the earlier wait takes the earlier message. */
const heard = `
  heard as materialized (
    select wait.id, message.id as message_id, message.value, message.sent_at as at
    from (
      select id, message, key, row_number() over (partition by message, key order by id) as nth
      from open where message is not null
    ) as wait
    cross join lateral (${UNHEARD_MESSAGES} order by message.id offset wait.nth - 1 limit 1) as message
  )`;

/** A look takes so many positions, one for each wait that a job may have. */
export const POSITIONS_OF_LOOK = 1_000;

/** A step with more children is *large*. A statement gathers one large step, so that it ends in time however many there are. */
const FEW_CHILDREN = 100;

/** The waits for jobs that have all ended. */
const answered = (readsJournal: boolean): string => `
  ready as materialized (
    select id, children, value, ${childCount("open")} > ${FEW_CHILDREN} as is_large
    from open where children is not null and (${openChildOf("open")}) is null
  ),
  large as materialized (
    select min(id) as id, count(*) > 1 as has_more from ready where is_large and id > $after::bigint
  ),
  answered as materialized (
    select wait.id, ends.value, ends.has_failed, ends.at
    from (select * from ready where not is_large or id = (select id from large)) as wait
    cross join lateral (${gatherChildEnds(readsJournal)}) as ends
  )`;

const END_WAITS = statementByShape(
  (readsJournal: boolean) => (readsJournal ? "end_waits_by_journal" : "end_waits"),
  (readsJournal) => `
  with open as materialized (
    select * from {steps} where job_id = $id::bigint and ended_at is null and kind <> 'start'
  ),
  ${heard}, ${answered(readsJournal)},
  over as materialized (
    select id, message_id, value, false as has_failed, at from heard
    union all select id, null, value, has_failed, at from answered
    -- A message weighs more than a time-out that nobody has seen. So do the large steps before the last one.
    union all select id, null, case when kind = 'retry' then value end, kind = 'message', due_at from open
      where due_at <= statement_timestamp() and id not in (select id from heard) and not (select has_more from large)
  ),
  -- What this statement has ended when it was sent before, and its answer was lost: nobody else had these positions then.
  earlier as materialized (
    select kind, name, position, value from {steps}
    where job_id = $id::bigint and ended_at is not null and kind not in ('step', 'error')
      and position >= $position::int and position < $until::int
  ),
  ${heldForStep("exists (select from over)")},
  ended as (
    update {steps} as step
    set ended_at = statement_timestamp(), position = $position::int + (select count(*) from earlier) + nth, value = over.value,
      message_id = over.message_id, has_failed = over.has_failed
    from (select *, row_number() over (order by at, id) - 1 as nth from over) as over
    where step.id = over.id and exists (select from held)
    returning step.kind, step.name, step.position, over.value
  )
  select (select count(*) from held)::int as held, case when has_more then large.id::text end as next,
    kind, name, position, ${valueText} as value
  from large left join (select * from earlier union all select * from ended) as told on true`,
);

interface Look {
  /** The first of the positions that the ends get. */
  readonly position: number;
  /** Whether to look in the journal for children that are gone. */
  readonly readsJournal?: boolean;
}

/**
 * Looks at the waits of a job, and writes the ends of those that are over.
 *
 * A wait has to be committed before anybody looks for what it waits for: so what comes later finds the wait, and what
 * came before is found here.
 *
 * It may be sent again where its answer was lost, with the same position.
 *
 * @returns These waits in the order of their ends; undefined where the attempt does not hold the job any more.
 */
export async function endWaits(
  executor: Executor,
  tables: TableNames,
  attempt: Attempt,
  { position, readsJournal = false }: Look,
): Promise<readonly EndedStep[] | undefined> {
  const ended: EndedStep[] = [];
  for (let after = 0; ; ) {
    const values = {
      ...fenceValues(attempt),
      position: position + ended.length,
      until: position + POSITIONS_OF_LOOK,
      after,
    };
    const rows = await executor.run(END_WAITS(tables, readsJournal, values));
    const { held, next = null } = rows[0] ?? {};
    if (Number(held) === 0) return undefined;
    ended.push(...readEndedSteps(rows));
    if (next === null) return ended;
    after = Number(next);
  }
}

/** Settles a run that only waits. The job is queued, and due when its first open wait is over: then any claim takes it again. */
export const SETTLE_WAIT: WayOfFeature = () => ({
  set: toWaiting(firstWaitEnds("job"), firstWaitIsFor("job")),
});
