import type { Value } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList, textList } from "../list-literals.js";

/** One queue and priority to take jobs from, in the order of the list. */
export interface ClaimPair {
  readonly queue: string;
  readonly priority: number;
  /** Only rows after this place are read; null: from the beginning. */
  readonly position: Place | null;
}

/** A place in the order of jobs of one queue and priority. */
export interface Place {
  /** Microseconds since 1970 on the server's clock. A `Date` would lose digits, and a text depends on the session's time zone. */
  readonly atUs: number;
  readonly id: number;
}

/** How a scan looks before the scan positions: for late commits and for expired leases. */
export interface Scan {
  /** How far back from now it looks, in milliseconds; null: to the beginning. */
  readonly reachMs: number | null;
  /** Whether it gives way when another worker is scanning. */
  readonly exclusive: boolean;
  /** How many jobs it may take whose lease ran out twice or more. */
  readonly suspectedCrashers: number;
  /** Whether it is expected to take long: its worker sends other claims meanwhile. */
  readonly isSlow?: boolean;
}

/** What the workers of a queue may do together; null: no limit. */
export interface ClaimLimit {
  readonly queue: string;
  /** How many jobs may run at once. */
  readonly running: number | null;
  /** How many may start in any `perMs`, which is null with it. */
  readonly starts: number | null;
  readonly perMs: number | null;
  /** How many jobs of each limit key may run at once, for a claim of jobs that have one: the other claims find none of these. */
  readonly perKey?: number | undefined;
}

/** What a claim within a limit tells of it. */
export interface LimitAnswer {
  /** How many jobs it was allowed to start; 0: it has not looked for any. */
  readonly room: number;
  /** Whether another claim held the row, or has changed it meanwhile. */
  readonly isBusy: boolean;
  /** Whether as many jobs run now as may. */
  readonly isFull: boolean;
  /** How long until another one may start, in microseconds; null: one may. */
  readonly waitUs: number | null;
  /** Whether as many jobs of some limit key run as may: others of it may wait for their ends. */
  readonly hasFullKeys?: boolean;
  /** Whether there are due jobs that only the next claim sees. */
  readonly hasMore?: boolean;
}

/** What one claim asks for. */
export interface ClaimRequest {
  readonly workerId: string;
  readonly pairs: readonly ClaimPair[];
  readonly names: readonly string[];
  /** Slots that stand free: any job may take one. */
  readonly free: number;
  /** Jobs to prefetch beyond these: only such as have never been tried. */
  readonly prefetch: number;
  /** If those jobs are only to fill batches: how many the handler of each name takes at once. */
  readonly batchSizes?: ReadonlyMap<string, number> | undefined;
  readonly leaseMs: number;
  /** Leases of the names that differ from `leaseMs`, in milliseconds. */
  readonly leaseMsByName: Readonly<Record<string, number>>;
  readonly scan: Scan | undefined;
  /** Tells which jobs this worker holds as a scan leaves, which does not take them for lost. */
  readonly held: () => readonly number[];
  /** Whether to look at one job more than is wanted, to see whether it is passed over. */
  readonly peeks: boolean;
  /** Whether the last claim left due jobs behind: this one is likely to find as many as it asks for. */
  readonly hasBacklog: boolean;
  /** Jobs that a notification has named, for a claim of these and nothing else: then `free` is their number, and `scan` undefined. */
  readonly ids: readonly number[];
  /** Whether to pass over the jobs whose payload this worker has just tried to read in vain. */
  readonly avoidsTried?: boolean;
  /** Those of the names whose jobs have a follow-up when they have failed; undefined where none has. */
  readonly followed?: readonly string[] | undefined;
  /** The limit of the one queue that it claims from, if that has one. */
  readonly limit?: ClaimLimit;
}

const asked = `
  select queue, priority, rank, position_id,
    coalesce('epoch'::timestamptz + position_us * interval '1 microsecond', '-infinity') as position_at
  from unnest($queues::text::text[], $priorities::text::smallint[], $positions_us::text::bigint[], $position_ids::text::bigint[])
    with ordinality as pair(queue, priority, position_us, position_id, rank)`;

/** The pairs to look at, each with the place it is looked at from. */
export const requestedPairs = `request as materialized (${asked})`;

/**
 * The queues and names of a request. Jobs tell theirs by an index into this list:
 * to write each as JSON took the server a sixteenth of a claim.
 */
export const wordsOf = ({ pairs, names }: ClaimRequest): readonly string[] => [
  ...new Set([...pairs.map(({ queue }) => queue), ...names]),
];

/** The same for the server, as JSON: each word with its index as text. */
const indexesOf = (words: readonly string[]): string =>
  JSON.stringify(Object.fromEntries(words.map((word, index) => [word, `${index}`])));

/** The queues that somebody has paused. */
export const PAUSED = "select queue from {controls} where paused_at is not null";

/** The same without those of paused queues, beside what {@link pausedPairs} asks for. */
export const unpausedPairs = `
  asked as materialized (${asked}),
  paused as materialized (${PAUSED}),
  request as materialized (select * from asked where queue not in (select queue from paused))`;

/** Which pairs are left out, by their ranks; null: none. */
export const pausedPairs = `(select json_agg(rank) from asked where queue in (select queue from paused))`;

/** The values that {@link requestedPairs} names. */
export function pairValues(pairs: readonly ClaimPair[]): Record<string, Value> {
  return {
    queues: textList(pairs.map((pair) => pair.queue)),
    priorities: integerList(pairs.map((pair) => pair.priority)),
    positions_us: integerList(pairs.map((pair) => pair.position?.atUs ?? null)),
    position_ids: integerList(pairs.map((pair) => pair.position?.id ?? 0)),
  };
}

/** The values that the parts of a claim name (`claim-kinds.ts`). */
export function claimValues(request: ClaimRequest, tables: TableNames): Record<string, Value> {
  return {
    ...pairValues(request.pairs),
    ...scanValues(request, tables),
    names: textList(request.names),
    ...(request.followed !== undefined && { followed: textList(request.followed) }),
    ...(request.batchSizes !== undefined && {
      batch_sizes: JSON.stringify(Object.fromEntries(request.batchSizes)),
    }),
    worker: request.workerId,
    lease_ms: request.leaseMs,
    leases: JSON.stringify(request.leaseMsByName),
    words: indexesOf(wordsOf(request)),
    wanted: request.free + request.prefetch,
    seen: request.free + request.prefetch + (request.peeks ? 1 : 0),
    free: request.free,
    has_backlog: request.hasBacklog,
  };
}

function scanValues(request: ClaimRequest, tables: TableNames): Record<string, Value> {
  const { scan } = request;
  return {
    exclusive: scan?.exclusive ?? false,
    suspected_crashers: scan?.suspectedCrashers ?? 0,
    reach_ms: scan?.reachMs ?? null,
    held: integerList(request.held()),
    scan_lock: tables.sweepLock,
  };
}
