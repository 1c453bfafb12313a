/** The statement by which runs look at their waits, and end those that are over. */

import type { Executor } from "../../db/executor.js";
import type { Answers } from "../../db/gathering.js";
import { integerList, statementByShape } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { childCount, IS_OPEN_WAIT, IS_WAIT, openChildOf } from "../../row/steps.js";
import {
  FITTING_WAITS,
  HELD,
  items,
  itemValues,
  type OfAttempt,
  progressed,
  readAnswers,
} from "./attempts-sql.js";
import { gatherChildEnds, valueText } from "./children-sql.js";
import { type EndedStep, readEndedSteps } from "./load-sql.js";
import { UNHEARD_MESSAGES } from "./messages-sql.js";

/** A look takes so many positions, one for each wait that a job may have. */
export const POSITIONS_OF_LOOK = 1_000;

/** A step with more children is *large*. A look gathers one large step, so that it ends in time however many there are. */
const FEW_CHILDREN = 100;

/** The first message that each wait may take. If two wait for the same, the earlier wait takes the earlier message. */
const heard = `
  heard as materialized (
    select wait.id, wait.kind, wait.name, message.id as message_id, message.value, message.sent_at as at
    from (
      -- Waits of 0.2.0 have no tenant. If two waits counted in different lists, they could take the same message.
      select id, job_id, kind, name, message, key, row_number() over alike as nth, first_value(tenant) over alike as tenant
      from open where message is not null window alike as (partition by message, key order by id)
    ) as wait
    cross join lateral (${UNHEARD_MESSAGES} order by message.id offset wait.nth - 1 limit 1) as message
  )`;

/** The waits for jobs that have all ended. */
const answered = (readsJournal: boolean): string => `
  ready as materialized (
    select id, kind, name, children, value, ${childCount("open")} > ${FEW_CHILDREN} as is_large
    from open where children is not null and (${openChildOf("open")}) is null
  ),
  large as materialized (
    select min(id) as id, count(*) > 1 as has_more from ready where is_large and id > held.after
  ),
  answered as materialized (
    select wait.id, wait.kind, wait.name, ends.value, ends.has_failed, ends.at
    from (select * from ready where not is_large or id = (select id from large)) as wait
    cross join lateral (${gatherChildEnds(readsJournal)}) as ends
  )`;

/** The waits of the job `held` that are over, each with its position. Those with an `id` are still to be written. */
const endsOfJob = (readsJournal: boolean): string => `
  with open as materialized (select * from {steps} where job_id = held.job_id and ${IS_OPEN_WAIT}),
  ${heard}, ${answered(readsJournal)},
  over as materialized (
    select id, kind, name, message_id, value, false as has_failed, at from heard
    union all select id, kind, name, null, value, has_failed, at from answered
    -- A message weighs more than a time-out that nobody has seen. So do the large steps before the last one.
    union all select id, kind, name, null, case when kind = 'retry' then value end, kind = 'message', due_at from open
      where due_at <= statement_timestamp() and id not in (select id from heard) and not (select has_more from large)
  ),
  -- What this statement has ended when it was sent before, and its answer was lost: nobody else had these positions then.
  earlier as materialized (
    select kind, name, position, value from {steps}
    where job_id = held.job_id and ${IS_WAIT} and ended_at is not null
      and position >= held.first_position and position < held.until
  )
  select case when has_more then large.id end as next, told.*
  from large left join (
    select id, kind, name, message_id, value, has_failed,
      held.first_position + (select count(*) from earlier) + row_number() over (order by at, id) - 1 as position
    from over
    union all select null, kind, name, null, value, null, position from earlier
  ) as told on true`;

const END_WAITS = statementByShape(
  (readsJournal: boolean) => (readsJournal ? "end_waits_by_journal" : "end_waits"),
  (readsJournal) => `
  with ${items({ first_position: "int", until: "int", after: "bigint" }, FITTING_WAITS)}, ${HELD},
  seen as materialized (select nth, ends.* from held cross join lateral (${endsOfJob(readsJournal)}) as ends),
  -- "is true" has the subquery hashed. As a join it would be read again for each job.
  ${progressed("(nth in (select nth from seen where id is not null)) is true")},
  ended as (
    update {steps} as step
    set ended_at = statement_timestamp(), position = seen.position, value = seen.value, message_id = seen.message_id,
      has_failed = seen.has_failed
    from seen where step.id = seen.id and step.id = any(array(select id from seen))
  )
  select nth::int, null as answer, next::text, kind, name, position::int, ${valueText} as value from seen
  union all select nth::int, answer, null, null, null, null, null from tried where answer is not null`,
);

/** A look of a run at its waits. */
export interface Look extends OfAttempt {
  /** The first of the positions that are reserved for the ends. */
  readonly position: number;
  /** What the look has found so far, if it takes several statements. */
  readonly soFar?: Found;
}

/** What a look has found. */
export interface Found {
  /** The waits that are over, in the order of their ends. */
  readonly ended: readonly EndedStep[];
  /** The large step behind which the look has to go on. Null if it is complete. */
  readonly next: number | null;
}

/**
 * Looks at the waits of jobs, and writes the ends of those that are over.
 *
 * A wait has to be committed before anybody looks for what it waits for: so what comes later finds the wait, and what
 * came before is found here.
 *
 * It may be sent again where its answer was lost, with the same positions.
 *
 * @param readsJournal Whether to look in the journal for children that are gone.
 * @returns What each look has found in this statement. Undefined for an attempt that does not hold its job any more.
 */
export async function endWaits(
  executor: Executor,
  tables: TableNames,
  looks: readonly Look[],
  readsJournal: boolean,
): Promise<Answers<Found | undefined>> {
  const values = {
    ...itemValues(looks),
    first_position: integerList(
      looks.map(({ position, soFar }) => position + (soFar?.ended.length ?? 0)),
    ),
    until: integerList(looks.map(({ position }) => position + POSITIONS_OF_LOOK)),
    after: integerList(looks.map(({ soFar }) => soFar?.next ?? 0)),
  };
  const rows = await executor.run(END_WAITS(tables, readsJournal, values));
  return readAnswers(looks.length, rows, (own) => ({
    ended: readEndedSteps(own),
    next: own[0]["next"] === null ? null : Number(own[0]["next"]),
  }));
}
