import type { Attempt } from "../fence.js";
import type { Said } from "../said.js";
import { type ClaimRequest, type LimitAnswer, type Place, wordsOf } from "./claim-request.js";

/** A job as a claim hands it to its worker. */
export interface ClaimedJob extends Attempt {
  readonly queue: string;
  readonly name: string;
  readonly priority: number;
  readonly attempts: number;
  readonly maxAttempts: number;
  /** How often a lease of this job has run out. */
  readonly expiredLeases: number;
  readonly idempotencyKey: string | null;
  readonly orderingKey: string | null;
  /** As it is stored: JSON, not yet parsed by its schema. */
  readonly payload: unknown;
  /** About how long it is as text, payload and all, in characters. */
  readonly length: number;
  /** What a tracer stored with it. */
  readonly traceContext: Readonly<Record<string, string>> | null;
  readonly place: Place;
  /** Milliseconds since 1970. */
  readonly createdMs: number;
  /** Whether its key is recorded as processed: the effect stands already. */
  readonly isProcessed: boolean;
  /** The step that waits for it; null for most jobs. */
  readonly parentId: number | null;
  /** Whether another worker held it and its lease ran out. */
  readonly isRecovered: boolean;
  /** Whether an error of an earlier attempt is on record, though that may not have counted. */
  readonly hasErrored: boolean;
}

/** What a claim found. */
export interface ClaimAnswer {
  readonly jobs: readonly ClaimedJob[];
  /** Jobs whose lease ran out and that are not to run again; they are ended now. */
  readonly ended: readonly EndedJob[];
  /** The server's clock, in microseconds since 1970. */
  readonly nowUs: number;
  /** How long the server worked on it, in milliseconds. */
  readonly tookMs: number;
  /** When the next job becomes due, if asked and if there is one. */
  readonly nextDueUs: number | null;
  /** Whether a scan that was asked for took place. */
  readonly hasScanned: boolean;
  /** Whether it looked at as many jobs as were wanted: there may be more. */
  readonly isFull: boolean;
  /** The first job that is overdue, needs a free slot, and got none. */
  readonly passedOver: PassedOver | undefined;
  /** Whether a due job that a plain claim sees needs a free slot and got none, for however short a time. */
  readonly leavesDue: boolean;
  /** The queues that it did not look at, since they are paused; undefined where it does not tell. */
  readonly paused: readonly string[] | undefined;
  /** What is left of the queue's limit, where the claim was within one. */
  readonly limit?: LimitAnswer | undefined;
}

/** A job whose lease ran out twice or more may be what kills its workers. `held-jobs.ts` says when the next one may start. */
export const isSuspectedCrasher = ({ expiredLeases }: ClaimedJob): boolean => expiredLeases >= 2;

/** What a claim took in the order of its pairs; a scan takes its suspected crasher from anywhere. */
export const takenInOrder = ({ jobs, ended }: ClaimAnswer): readonly ClaimedJob[] =>
  jobs.concat(ended).filter((job) => !isSuspectedCrasher(job));

/** A lost job that had no attempt left, or that somebody had asked to cancel. */
export interface EndedJob extends ClaimedJob {
  /** `failing`: this worker holds it and is to settle it as failed, since it has a follow-up. */
  readonly outcome: "failed" | "cancelled" | "failing";
}

/** Where a job is that was passed over. */
export interface PassedOver {
  readonly place: Place;
  readonly priority: number;
  /** Whether it lies before its scan position or was lost: only scans see such jobs. */
  readonly needsScan: boolean;
}

/** The priority of the job that was passed over, if only scans see it, or if others do. */
export const passedPriorityOf = (
  { passedOver }: ClaimAnswer,
  needsScan: boolean,
): number | undefined => (passedOver?.needsScan === needsScan ? passedOver.priority : undefined);

/** Not before 1970, so that '-infinity', which has no number, stops nobody. */
export const availableUs = `round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000)::bigint`;

/** What few jobs have; nulls at the end are left out. So a new value at the end needs its condition in each `case` before it. */
const extras = `
  case when idempotency_key is not null or ordering_key is not null or trace_context is not null or parent_id is not null
    or last_error is not null then '[' || concat_ws(',',
    coalesce(to_json(idempotency_key)::text, 'null'), coalesce(to_json(ordering_key)::text, 'null'),
    coalesce(trace_context::text, 'null'),
    case when idempotency_key is not null then coalesce((
      -- Not "exists": that may be planned as a hash of the whole table. The limit keeps it a probe.
      select 'true' from {processedKeys} as processed
      where processed.name = job.name and processed.idempotency_key = job.idempotency_key
        and (processed.expires_at is null or processed.expires_at > statement_timestamp())
      limit 1
    ), 'false') when parent_id is not null or last_error is not null then 'false' end,
    case when parent_id is not null or last_error is not null then coalesce(parent_id::text, 'null') end,
    case when last_error is not null then 'true' end
  ) || ']' end`;

/** A queue or name, by its index among the words of the request; what is not among them as JSON. */
const word = (column: string, indexes: string): string =>
  `coalesce(${indexes} ->> ${column}, to_json(${column})::text)`;

/**
 * What a claim returns of a row, as {@link readJob} reads it; `about` is an SQL expression for a JSON string.
 *
 * `concat_ws` leaves nulls out, and what follows would move up: a column that may be null goes through `coalesce(…, 'null')`.
 */
export const rowAbout = (about: string, indexes: string): string => `
  concat_ws(',', ${about}, id, lease_version, attempts, max_attempts, priority, expired_leases,
    -- date_part, not extract: that computes in numeric, which took 4 % of the statement's time.
    -- Rounded to microseconds a double is exact until the year 2106, and positions are in the past.
    ${availableUs},
    case when created_at = available_at then 0 when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000) / 1000)::bigint else 0 end,
    ${word("queue", indexes)}, ${word("name", indexes)}, payload, ${extras}) as said`;

/** Of a job that nobody held. `indexes` is an SQL expression for those of the request's words, as jsonb; null: the words come back themselves. */
export const claimedRow = (indexes: string): string => rowAbout(`'"claimed"'`, indexes);

/** Of a job that others have lost: `running` again, or ended. */
export const recoveredRow = (indexes: string): string => rowAbout(`'"' || status || '"'`, indexes);

/** The values of {@link claimedRow}, behind the length that `said.ts` adds. */
type JobRow = readonly [
  length: number,
  about: string,
  id: number,
  leaseVersion: number,
  attempts: number,
  maxAttempts: number,
  priority: number,
  expiredLeases: number,
  atUs: number,
  /** 0 where it was due at once: `atUs` says it too. */
  createdMs: number,
  queue: string | number,
  name: string | number,
  payload: unknown,
  extras?: readonly [
    idempotencyKey: string | null,
    orderingKey: string | null,
    traceContext: ClaimedJob["traceContext"],
    isProcessed?: boolean,
    parentId?: number | null,
    hasErrored?: boolean,
  ],
];

function readJob(said: Said, words: readonly string[], claimedUs: number): ClaimedJob {
  const row = said as unknown as JobRow;
  const [length, about, id, leaseVersion, attempts, maxAttempts, priority, expiredLeases, atUs] =
    row;
  const [
    idempotencyKey = null,
    orderingKey = null,
    traceContext = null,
    isProcessed = false,
    parentId = null,
    hasErrored = false,
  ] = row[13] ?? [];
  return {
    id,
    queue: wordAt(row[10], words),
    name: wordAt(row[11], words),
    priority,
    attempts,
    maxAttempts,
    leaseVersion,
    claimedUs,
    expiredLeases,
    idempotencyKey,
    orderingKey,
    payload: row[12],
    length,
    traceContext,
    place: { atUs, id },
    createdMs: row[9] || Math.floor(atUs / 1000),
    isProcessed,
    parentId,
    isRecovered: about !== "claimed",
    hasErrored,
  };
}

const wordAt = (said: string | number, words: readonly string[]): string =>
  typeof said === "number" ? (words[said] ?? "") : said;

/** What a claim says of itself (`clock` in `claim-parts.ts`). */
interface Clock extends Omit<ClaimAnswer, "jobs" | "ended" | "passedOver" | "paused"> {
  readonly passedOver: PassedOver | null;
  readonly pausedPairs: readonly number[] | null;
}

function clockOf(rows: readonly Said[]): Clock {
  let clock: Clock | undefined;
  // Within a limit, that is told by a row of its own.
  for (const said of rows) if (said[1] === "clock") clock = { ...clock, ...(said[2] as Clock) };
  if (clock === undefined) throw new TypeError("A claim answered without its clock row.");
  return clock;
}

/** Reads what a statement says that claims; what its settling parts say is passed over. */
export function readClaim(rows: readonly Said[], request: ClaimRequest): ClaimAnswer {
  const words = wordsOf(request);
  const jobs: ClaimedJob[] = [];
  const ended: EndedJob[] = [];
  const { passedOver, pausedPairs, ...answer } = clockOf(rows);
  for (const said of rows) {
    const about = said[1];
    switch (about) {
      case "claimed":
      case "running":
        jobs.push(readJob(said, words, answer.nowUs));
        break;
      case "failed":
      case "cancelled":
      case "failing":
        ended.push({ ...readJob(said, words, answer.nowUs), outcome: about });
    }
  }
  return {
    ...answer,
    jobs: jobs.sort(inOrder),
    ended,
    passedOver: passedOver ?? undefined,
    paused: queuesOf(pausedPairs, request.pairs),
  };
}

/** Reads the rows of a claim that answers nothing else, and was given no indexes of words. */
export const readClaimedJobs = (rows: readonly Said[], claimedUs: number): readonly ClaimedJob[] =>
  rows.map((said) => readJob(said, [], claimedUs)).sort(inOrder);

/** "returning" has no order; jobs are to start in theirs. */
const inOrder = (a: ClaimedJob, b: ClaimedJob): number =>
  a.priority - b.priority || a.place.atUs - b.place.atUs || a.place.id - b.place.id;

/** Ranks are counted from 1. */
const queuesOf = (
  ranks: readonly number[] | null,
  pairs: ClaimRequest["pairs"],
): readonly string[] => [...new Set((ranks ?? []).map((rank) => pairs[rank - 1]?.queue ?? ""))];
