import type { Executor } from "../../db/executor.js";
import { template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { WayOfFeature } from "../../engine/settle/sql.js";
import { type Attempt, fenceValues } from "../../row/fence.js";
import { childCount, firstWaitEnds, firstWaitIsFor, openChildOf } from "../../row/steps.js";
import { toWaiting } from "../../row/transitions.js";
import { gatherChildEnds, valueText } from "./children-sql.js";
import { UNHEARD_MESSAGES } from "./messages-sql.js";
import { type EndedStep, heldForStep, readEndedSteps } from "./sql.js";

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

const text = (readsJournal: boolean): string => `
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
  from large left join (select * from earlier union all select * from ended) as told on true`;

/**
 * Looks at the waits of a job, and writes the ends of those that are over.
 *
 * A wait has to be committed before anybody looks for what it waits for: so what comes later finds the wait, and what
 * came before is found here.
 *
 * It may be sent again where its answer was lost, with the same position.
 *
 * @param readsJournal Whether to look in the journal for children that are gone.
 * @returns A function that answers them in the order of their ends; undefined where the attempt does not hold the job any more.
 */
export function endWaits(
  tables: TableNames,
  readsJournal = false,
): (
  executor: Executor,
  attempt: Attempt,
  position: number,
) => Promise<readonly EndedStep[] | undefined> {
  const prepared = template(
    readsJournal ? "end_waits_by_journal" : "end_waits",
    text(readsJournal),
    tables,
  );
  return async (executor, attempt, position) => {
    const ended: EndedStep[] = [];
    for (let after = 0; ; ) {
      const values = {
        ...fenceValues(attempt),
        position: position + ended.length,
        until: position + POSITIONS_OF_LOOK,
        after,
      };
      const rows = await executor.run(prepared.bind(values));
      const { held, next = null } = rows[0] ?? {};
      if (Number(held) === 0) return undefined;
      ended.push(...readEndedSteps(rows));
      if (next === null) return ended;
      after = Number(next);
    }
  };
}

/** Settles a run that only waits. The job is queued, and due when its first open wait is over: then any claim takes it again. */
export const SETTLE_WAIT: WayOfFeature = () => ({
  set: toWaiting(firstWaitEnds("job"), firstWaitIsFor("job")),
});
