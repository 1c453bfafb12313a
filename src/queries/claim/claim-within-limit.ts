import type { Value } from "../../drizzle/executor.js";
import { TURNS_NOTED, TURNS_TOLD } from "./claim-in-turns.js";
import { type ClaimKind, claimParts, claimResults } from "./claim-kinds.js";
import type { ClaimLimit } from "./claim-request.js";
import { NOW_US, pendingAfterClaim, startsOf } from "./pending-starts.js";

/**
 * Invariant: of a limited queue no more jobs run, and no more start in any window, than its
 * limit says, whatever workers die of. Each claim holds the queue's row, and finds in it the jobs that earlier ones
 * have started, and when. Whether these still run their own rows tell: there is no count that could go wrong.
 */

const room = "(select room from allowed)";

/** The numbers of a claim, as far as the limit allows them. */
const ALLOWED: Readonly<Record<string, string>> = {
  free: `least($free::int, ${room})`,
  wanted: room,
  seen: `(${room} + $seen::int - $wanted::int)`,
  suspected_crashers: `least($suspected_crashers::int, ${room})`,
};

/** What a claim within a limit needs beside the others. */
interface Further {
  /** Columns of the queue's row, and of the jobs that run. */
  readonly ofRow: string;
  readonly ofRunning: string;
  /** What the row is told, and the answer. */
  readonly noted: string;
  readonly told: string;
}

const NOTHING: Further = { ofRow: "", ofRunning: "", noted: "", told: "" };
const OF_TURNS: Further = {
  ofRow: ", turns",
  ofRunning: ", fair_key",
  noted: TURNS_NOTED,
  told: TURNS_TOLD,
};

const allowedParts = ({ ofRow, ofRunning }: Further): string => `
  -- For the next claim: this one does not see it.
  made as (
    insert into {limits} (queue) select $limited::text
    where not exists (select from {limits} where queue = $limited::text)
    on conflict do nothing
  ),
  locked as materialized (
    select ctid as place, running, starts, pending_starts${ofRow} from {limits} where queue = $limited::text
    for no key update skip locked
  ),
  -- A row that has changed since this statement began is locked as it is now, but its jobs are seen as they were then.
  present as materialized (
    select running, starts, pending_starts${ofRow} from locked where place = (select ctid from {limits} where queue = $limited::text)
  ),
  running as materialized (
    select id${ofRunning} from {jobs}
    where id = any(array(select jsonb_array_elements_text(running)::bigint from present))
      -- A renewal may be under way that began in time.
      and lease_until > statement_timestamp() - interval '1 second'
  ),
  recent as materialized (
    select at, counts_from from present cross join lateral (${startsOf("present")}) as start
    -- What lies further ahead than a window was before somebody put the server's clock back.
    where abs(${NOW_US} - counts_from) < $per_ms::bigint * 1000
  ),
  allowed as materialized (
    -- What is null limits nothing.
    select greatest(0, least($wanted::int,
      $max_running::int - (select count(*) from running), $max_starts::int - (select count(*) from recent)
    ))::int * (select count(*) from present)::int as room
  )`;

const notedParts = (started: string, { noted, told }: Further): string => `
  started as materialized (${started}),
  running_now as materialized (select id from running union select id from started),
  starts_now as materialized (select at, counts_from from recent union all select ${NOW_US}, ${NOW_US} from started),
  noted as (
    update {limits} set max_running = $max_running::int, max_starts = $max_starts::int, per_ms = $per_ms::bigint,
      -- Beside workers of another version, which may know a limit that this one does not.
      running = case when $max_running::int is null then running else (select jsonb_agg(id) from running_now) end,
      starts = case when $max_starts::int is null then starts else (select jsonb_agg(at) from starts_now) end,
      pending_starts = case when $max_starts::int is null then pending_starts else ${pendingAfterClaim("recent")} end${noted}
    where queue = $limited::text and exists (select from started)
  ),
  within as (
    select concat_ws(',', '"clock"', json_build_object('limit', json_build_object(
      'room', ${room},
      'isBusy', not exists (select from present),
      'isFull', coalesce((select count(*) from running_now) >= $max_running::int, false),
      'waitUs', (
        select counts_from + $per_ms::bigint * 1000 - ${NOW_US} from starts_now
        order by counts_from desc offset $max_starts::int - 1 limit 1
      )${told}
    ))) as said
  )`;

/** What a claim says of a job begins with what became of it, and its id. */
const idsOf = (part: string): string =>
  `select split_part(said, ',', 2)::bigint as id from ${part} where said like '"claimed"%' or said like '"running"%'`;

/** The parts of a claim from one queue that has a limit: those of any claim, with the room that is left. */
export function partsWithinLimit(kind: ClaimKind): string {
  const further = kind === "claim_in_turns" ? OF_TURNS : NOTHING;
  const parts = claimParts(kind).replaceAll(
    /\$(free|wanted|seen|suspected_crashers)::int/g,
    (given, name: string) => ALLOWED[name] ?? given,
  );
  const started = claimResults(kind)
    .filter((part) => part !== "clock")
    .map(idsOf)
    .join(" union all ");
  return [allowedParts(further), parts, notedParts(started, further)].join(", ");
}

/** The values that these parts name beside those of a claim. */
export const limitValues = (limit: ClaimLimit): Record<string, Value> => ({
  limited: limit.queue,
  max_running: limit.running,
  max_starts: limit.starts,
  per_ms: limit.perMs,
  ...(limit.perKey !== undefined && { per_key: limit.perKey }),
});
