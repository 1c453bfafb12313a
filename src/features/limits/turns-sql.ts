import { type ClaimKind, type ClaimShape, unpausedPairs } from "../../engine/claim/request.js";
import { expiredLeases, foundColumns, IS_LOST, takenParts } from "../../engine/claim/scan-sql.js";
import { clock, given } from "../../engine/claim/sql-parts.js";
import { hasNoLease } from "../../row/states.js";
import { MAY_RUN_AGAIN } from "../../row/transitions.js";
import { inLine, joinLineParts, KEYLESS, keyInLine, LINE_KEY, UNCHECKED_ANSWER } from "./lines.js";

/**
 * The one claim of a queue with `perKey`.
 *
 * Invariant: no more jobs of a limit key run than its queue allows, whatever workers die of. The claim holds the queue's row,
 * which names the jobs that were started (`sql.ts`). Their own rows tell which of them run, and with which key.
 *
 * The claim goes through the priorities, and within a priority from line to line (`lines.ts`). It begins behind the key that
 * had the last turn, and takes as many jobs from each line as the key has room for. So a claim reads a few rows of each key,
 * even if a key has a million jobs. It finds lost jobs too: they are still in their line, mostly at its beginning.
 */

/**
 * The first line that meets a condition, with its first job. While an old transaction is open, knowing that job saves a
 * second walk over the dead entries before it.
 */
const firstLine = (condition: string): string => `
        select ${LINE_KEY}, name, available_at, id from {jobs}
        where ${inLine("level.queue", "level.priority")} and ${condition}
        order by ${LINE_KEY}, name, available_at, id limit 1`;

/** How many jobs of a line may start. Only the queue limits the jobs without a key. */
const roomOf = (key: string, { room }: ClaimShape): string => `
  case when ${key} = ${KEYLESS} then ${room.seen}
    else greatest(0, $per_key::int - coalesce(((select numbers from per_key) ->> ${key})::int, 0)) end`;

const OF_KEY = keyInLine("level.queue", "level.priority", "turn.key");

/**
 * The oldest jobs of the key whose turn it is, as many as the key has room for. The query goes from name to name. So the jobs of
 * a name that this worker does not serve cost one step, however many they are.
 */
const jobsOfKey = (shape: ClaimShape): string => `
      with recursive named (job_name, first_at, first_id) as (
        select turn.first_name, turn.first_at, turn.first_id
        union all
        select next.* from named cross join lateral (
          select name, available_at, id from {jobs}
          where ${OF_KEY} and name > named.job_name
          order by name, available_at, id limit 1
        ) as next
      )
      select job.* from named cross join lateral (
        select ${foundColumns(shape)}, not (${MAY_RUN_AGAIN}) as is_over, ${expiredLeases} >= 2 as is_suspected_crasher
        from {jobs}
        -- Not "name =": the index of ready jobs would have the order that is left.
        where ${OF_KEY} and (name, available_at, id) >= (named.job_name, named.first_at, named.first_id) and name <= named.job_name
          and (${hasNoLease()} or (${IS_LOST}))
          and (${expiredLeases} < 2 or ${shape.room.suspectedCrashers} > 0)${shape.filter}
        order by name, available_at, id
        limit ${roomOf("turn.key", shape)}
        for no key update skip locked
      ) as job
      where (named.job_name in (select unnest($names::text::text[]))) is true
      order by available_at, id
      limit ${roomOf("turn.key", shape)}`;

/** `running` and `present` are parts of the claim within the queue's limit. */
const partsInTurns = (shape: ClaimShape): string => `
  ${unpausedPairs}, ${given}, ${joinLineParts},
  per_key as materialized (
    select coalesce(jsonb_object_agg(fair_key, number), '{}') as numbers
    from (select fair_key, count(*) as number from running where fair_key is not null group by fair_key) as key
  ),
  found_in_line as materialized (
    select job.*, turn.key
    from (
      select queue, priority, coalesce((select turns from present) ->> priority::text, ${KEYLESS}) as last_key from request order by rank
    ) as level
    -- First the lines behind the key that had the last turn, then the lines from the beginning up to that key.
    cross join lateral (values (level.last_key, null), (null, level.last_key)) as way(after, upto)
    cross join lateral (
      with recursive walk (key, first_name, first_at, first_id) as (
        (${firstLine(`${LINE_KEY} > way.after`)}) union all (${firstLine("way.after is null")})
        union all
        select next.* from walk cross join lateral (${firstLine(`${LINE_KEY} > walk.key`)}) as next
        where way.upto is null or walk.key < way.upto
      )
      select * from walk where way.upto is null or key <= way.upto
    ) as turn
    cross join lateral (${jobsOfKey(shape)}) as job
    limit ${shape.room.seen}
  ),
  -- A key with jobs of several priorities was offered its room for each of them.
  candidate as materialized (
    select * from (
      select *, row_number() over (partition by key order by nth_found) as nth_of_key
      from (select *, row_number() over () as nth_found from found_in_line) as found
    ) as found
    where nth_of_key <= ${roomOf("key", shape)}
    order by nth_found
  ),
  due as materialized (select *, false as is_before from candidate where not is_suspected_crasher),
  -- One at a time, so that a crash tells which job has caused it.
  suspected_crasher as materialized (
    select *, is_over or ${shape.room.free} > 0 as is_taken from candidate where is_suspected_crasher limit ${shape.room.suspectedCrashers}
  ),
  ${takenParts(shape)},
  clock as (${clock(shape, "true")})`;

/** A kind of claim, and what it adds to the parts that hold its queue's limit. */
export interface KindWithinLimit extends ClaimKind {
  /** Further columns that it reads of the queue's row, and of the jobs that run. */
  readonly ofRow?: string;
  readonly ofRunning?: string;
  /** Further assignments to the queue's row. */
  readonly noted?: string;
  /** Further fields of the `LimitAnswer`. */
  readonly told?: string;
}

/** The claim in turns. It is always sent within the limit of its queue. */
export const CLAIM_IN_TURNS: KindWithinLimit = {
  name: "claim_in_turns",
  parts: partsInTurns,
  results: ["claimed", "recovered", "clock"],
  startedIds:
    "select jsonb_array_elements_text(running)::bigint from {limits} where queue = $limited::text",
  ofRow: ", turns",
  ofRunning: ", fair_key",
  noted: `, max_per_key = $per_key::int,
      -- Of several keys of a priority the last one counts. A key whose job got no slot has not had its turn.
      turns = turns || (
        select coalesce(jsonb_object_agg(priority, key), '{}') from (
          select priority, key, bool_and(id in (select id from chosen)) over (partition by priority order by nth_found) as had_turn
          from candidate
        ) as turn where had_turn
      )`,
  told: `,
      'hasFullKeys', exists (
        select from (select fair_key as key from running union all select key from candidate) as started
        where key <> ${KEYLESS} group by key having count(*) >= $per_key::int
      ),
      'hasMore', exists (select from lined) or (select count(*) from found_in_line) > (select count(*) from candidate),
      'unchecked', ${UNCHECKED_ANSWER}`,
};
