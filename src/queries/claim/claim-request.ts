import type { Value } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList, textList } from "../list-literals.js";
import type { ClaimExtension, ClaimKind } from "./claim-shape.js";

/** One queue and priority to take jobs from. A claim goes through its pairs in their order. */
export interface ClaimPair {
  readonly queue: string;
  readonly priority: number;
  /** The scan position: a plain claim reads only the jobs after this place. Null: from the beginning. */
  readonly position: Place | null;
}

/** A place in the order of the due jobs of one queue and priority. */
export interface Place {
  /** Microseconds since 1970 on the server's clock. A `Date` would lose digits, and a text depends on the session's time zone. */
  readonly atUs: number;
  readonly id: number;
}

/** How a scan looks before the scan positions, for late commits and for expired leases. */
export interface Scan {
  /** How far back from now the scan looks, in milliseconds. Null: to the beginning. */
  readonly reachMs: number | null;
  /** Whether the scan gives way when another worker is scanning. */
  readonly exclusive: boolean;
  /** How many jobs the scan may take whose lease ran out twice or more. */
  readonly suspectedCrashers: number;
  /** Whether the scan is expected to take long. Its worker then sends other claims meanwhile. */
  readonly isSlow?: boolean;
}

/** What one claim asks for. */
export interface ClaimRequest {
  readonly workerId: string;
  readonly pairs: readonly ClaimPair[];
  readonly names: readonly string[];
  /** The number of free slots. Any job may take one. */
  readonly free: number;
  /** How many jobs to prefetch beyond the free slots. Only jobs that have never been tried are prefetched. */
  readonly prefetch: number;
  /** Set if jobs are prefetched only to fill handler batches: how many jobs the handler of each name takes at once. */
  readonly batchSizes?: ReadonlyMap<string, number> | undefined;
  readonly leaseMs: number;
  /** The leases of the names that differ from `leaseMs`, in milliseconds. */
  readonly leaseMsByName: Readonly<Record<string, number>>;
  readonly scan: Scan | undefined;
  /** Gives the jobs that this worker holds when a scan leaves. The scan does not take them for lost. */
  readonly held: () => readonly number[];
  /** Whether to look at one job more than is wanted, to see whether that job is passed over. */
  readonly peeks: boolean;
  /** Whether the last claim left due jobs behind. Then this claim is likely to find as many as it asks for. */
  readonly hasBacklog: boolean;
  /** The jobs that a notification has named, for a claim of these alone. Then `free` is their number, and `scan` is undefined. */
  readonly ids: readonly number[];
  /** A feature's own kind of claim, in place of a plain claim or a scan. */
  readonly kind?: ClaimKind;
  readonly extensions?: readonly ClaimExtension[];
  /** Whether the claim shares its statement with no outcomes, and its answer is read before the next claim leaves. */
  readonly goesAlone?: boolean;
}

/** The same request with one more extension. */
export const extended = (request: ClaimRequest, extension: ClaimExtension): ClaimRequest => ({
  ...request,
  extensions: [...(request.extensions ?? []), extension],
});

const asked = `
  select queue, priority, rank, position_id,
    coalesce('epoch'::timestamptz + position_us * interval '1 microsecond', '-infinity') as position_at
  from unnest($queues::text::text[], $priorities::text::smallint[], $positions_us::text::bigint[], $position_ids::text::bigint[])
    with ordinality as pair(queue, priority, position_us, position_id, rank)`;

/** The pairs of a request, each with its scan position. */
export const requestedPairs = `request as materialized (${asked})`;

/**
 * The queues and names of a request. A claimed job gives its queue and name as indexes into this list.
 * To write them as JSON took the server a sixteenth of a claim.
 */
export const wordsOf = ({ pairs, names }: ClaimRequest): readonly string[] => [
  ...new Set([...pairs.map(({ queue }) => queue), ...names]),
];

/** The words for the server, as a JSON object: each word with its index as text. */
const indexesOf = (words: readonly string[]): string =>
  JSON.stringify(Object.fromEntries(words.map((word, index) => [word, `${index}`])));

/** The queues that somebody has paused. */
export const PAUSED = "select queue from {controls} where paused_at is not null";

/** The pairs of a request without those of paused queues, and the tables that {@link pausedPairs} reads. */
export const unpausedPairs = `
  asked as materialized (${asked}),
  paused as materialized (${PAUSED}),
  request as materialized (select * from asked where queue not in (select queue from paused))`;

/** The ranks of the pairs that are left out. Null if there are none. */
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

/** The values that the parts of every claim name. */
export function claimValues(request: ClaimRequest, tables: TableNames): Record<string, Value> {
  return {
    ...pairValues(request.pairs),
    ...scanValues(request, tables),
    names: textList(request.names),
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
