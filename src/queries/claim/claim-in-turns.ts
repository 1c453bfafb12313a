import { IS_BEFORE_LINE, inLine, keyInLine, LINE_KEY } from "../key-time.js";
import { clock, given } from "./claim-parts.js";
import { PAUSED } from "./claim-request.js";
import { expiredLeases, isNotHeldHere, mayRunAgain, takenParts } from "./scan.js";

/**
 * Invariant: of a limit key no more jobs run than its queue allows, whatever workers die of. The claim holds the queue's row,
 * which names the jobs that were started (`claim-within-limit.ts`). Their own rows tell which of them run, and with which key.
 *
 * It goes through the line from key to key, behind the key that was served last, and takes of each what that has room for. So
 * a key with a million jobs costs the others its few places, and a claim looks at a few rows of each key. It finds lost jobs
 * too: they stand in the line of their key, mostly at its beginning.
 */

/** So many jobs go into the line with one claim, of each priority and from each end. */
const MOST_LINED = 100;

/**
 * Jobs that wait aside and have become due. Those that did so last are looked at too: the others may be a million, all of one
 * key.
 */
const dueAside = (order: "" | " desc", condition = ""): string => `
    select job.id
    from request cross join lateral (
      select id from {jobs}
      where ${IS_BEFORE_LINE} and queue = request.queue and priority = request.priority and available_at <= statement_timestamp()
      order by available_at${order}, id${order} limit ${MOST_LINED}
      for no key update skip locked
    ) as job
    where exists (select from present)${condition}`;

/**
 * The first key behind another one, with the place of its first job. While an old transaction is open, that saves a second
 * way over the dead entries before it.
 */
const nextKey = (key: string): string => `
        select ${LINE_KEY}, name, available_at, id from {jobs}
        where ${inLine("level.queue", "level.priority")} and ${LINE_KEY} > ${key}
        order by ${LINE_KEY}, name, available_at, id limit 1`;

const roomOf = (key: string): string =>
  `greatest(0, $per_key::int - coalesce(((select numbers from per_key) ->> ${key})::int, 0))`;

const OF_KEY = keyInLine("level.queue", "level.priority", "turn.key");

/**
 * The oldest jobs of the key whose turn it is, as many as it has room for. It goes from name to name, so the jobs of a name
 * that this worker does not serve cost one step, however many they are.
 */
const jobsOfKey = `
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
        select id{batchName}, available_at, priority, (attempts = 0 and max_attempts > 1 and lease_until is null{isPrefetched}) or not (${mayRunAgain}) as may_wait,
          lease_until is not null or attempts >= max_attempts as is_lost, not (${mayRunAgain}) as is_over, ${expiredLeases} >= 2 as is_suspected_crasher
        from {jobs}
        -- Not "name =": the index of all jobs of the queue would have the order that is left.
        where ${OF_KEY} and (name, available_at, id) >= (named.job_name, named.first_at, named.first_id) and name <= named.job_name
          and (lease_until is null or (lease_until <= statement_timestamp() and ${isNotHeldHere}))
          and (${expiredLeases} < 2 or $suspected_crashers::int > 0){notJustTried}
        order by name, available_at, id
        limit ${roomOf("turn.key")}
        for no key update skip locked
      ) as job
      where (named.job_name in (select unnest($names::text::text[]))) is true
      order by available_at, id
      limit ${roomOf("turn.key")}`;

/** The common table expressions of a claim from the line. `running` and `present` are those of the queue's limit. */
export const partsInTurns = `
  asked as materialized (
    select queue, priority, rank
    from unnest($queues::text::text[], $priorities::text::smallint[]) with ordinality as pair(queue, priority, rank)
  ),
  paused as materialized (${PAUSED}),
  request as materialized (select * from asked where queue not in (select queue from paused)),
  ${given},
  first_due as materialized (${dueAside("")}),
  last_due as materialized (${dueAside(" desc", ` and (select count(*) from first_due) >= ${MOST_LINED}`)}),
  -- The next claim sees them there.
  lined as (
    update {jobs} set line_checked_at = statement_timestamp()
    where id = any(array(select id from first_due union select id from last_due))
    returning id
  ),
  per_key as materialized (
    select coalesce(jsonb_object_agg(fair_key, number), '{}') as numbers
    from (select fair_key, count(*) as number from running where fair_key is not null group by fair_key) as key
  ),
  found_in_line as materialized (
    -- When they are due, by which the claim tells whom it has passed over.
    select job.id{batchName}, job.available_at, job.priority, may_wait, is_lost, is_over, is_suspected_crasher, turn.key
    from (
      select request.*, coalesce((select turns from present) ->> priority::text, '') as last_key from request order by rank
    ) as level
    -- Behind the key that was served last, and then from the beginning up to it.
    cross join lateral (values (level.last_key, null), ('', level.last_key)) as way(after, upto)
    cross join lateral (
      with recursive walk (key, first_name, first_at, first_id) as (
        (${nextKey("way.after")})
        union all
        select next.* from walk cross join lateral (${nextKey("walk.key")}) as next
        where way.upto is null or walk.key < way.upto
      )
      select * from walk where way.upto is null or key <= way.upto
    ) as turn
    cross join lateral (${jobsOfKey}) as job
    limit $seen::int
  ),
  -- A key that has jobs of several priorities was looked at for each.
  candidate as materialized (
    select * from (
      select *, row_number() over (partition by key order by place) as nth_of_key
      from (select *, row_number() over () as place from found_in_line) as found
    ) as found
    where nth_of_key <= ${roomOf("key")}
    order by place
  ),
  due as materialized (select *, false as is_before from candidate where not is_suspected_crasher),
  -- One at a time, so that a crash tells which job it was.
  suspected_crasher as materialized (
    select *, is_over or $free::int > 0 as is_taken from candidate where is_suspected_crasher limit $suspected_crashers::int
  ),
  ${takenParts},
  clock as (${clock("true")})`;

/** What the queue's row is told beside what every claim within a limit tells it. */
export const TURNS_NOTED = `, max_per_key = $per_key::int,
      -- Of several keys of a priority the last one counts. A key whose job got no slot has not had its turn.
      turns = turns || (
        select coalesce(jsonb_object_agg(priority, key), '{}') from (
          select priority, key, bool_and(id in (select id from chosen)) over (partition by priority order by place) as had_turn
          from candidate
        ) as turn where had_turn
      )`;

/** What the answer tells of the keys. */
export const TURNS_TOLD = `,
      'hasFullKeys', exists (
        select from (select fair_key from running where fair_key is not null union all select key from candidate) as started
        group by fair_key having count(*) >= $per_key::int
      ),
      'hasMore', exists (select from lined) or (select count(*) from found_in_line) > (select count(*) from candidate)`;
