/** Shows operators how far the limits of queues and of limit keys are used, and tells why a limit holds a job back. */
import { type AdminQueue, executorOf } from "../../admin/arguments.js";
import { timeText } from "../../admin/report/texts.js";
import { checkInteger, refuseUnknownOptions } from "../../base/options.js";
import type { Executor, PgExecutor } from "../../db/executor.js";
import { readJson, statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { hasNoLease, shownDueAt, shownLimitKey } from "../../row/states.js";
import { runningOf, startsOf } from "./sql.js";
import { keyInLine } from "./turns-sql.js";

/** How far the limit of a queue is used. */
export interface LimitState {
  readonly running: number;
  /** How many jobs may run at once. Null for any number. */
  readonly maxRunning: number | null;
  /** How many jobs may start in any `perMs`. Null for any number. */
  readonly maxStarts: number | null;
  readonly perMs: number | null;
  /** When the next job may start. Null if it may start now. */
  readonly nextStartAt: Date | null;
}

/** SQL for the {@link LimitState} of the queue of `job`, with the time in milliseconds. Null if the queue has no limit. */
export const LIMIT_STATE = `(
  select json_build_object(
    'maxRunning', max_running, 'maxStarts', max_starts, 'perMs', per_ms,
    'running', (select count(*) ${runningOf("limited")}),
    'nextStartAt', (
      select counts_from / 1000 + per_ms from (${startsOf("limited")}) as start
      order by counts_from desc offset max_starts - 1 limit 1
    )
  ) from {limits} as limited where limited.queue = job.queue)`;

/** SQL for whether a limit holds back the due jobs of a queue and limit key. Both are SQL, and the limit key may be null. */
export const isHeldBack = (queue: string, limitKey: string): string => `exists (
  select from {limits} as limited where limited.queue = ${queue} and (
    max_running <= (select count(*) ${runningOf("limited")})
    or max_per_key <= (select count(*) ${runningOf("limited")} and fair_key = ${limitKey})
    or max_starts <= (
      select count(*) from (${startsOf("limited")}) as start
      where counts_from / 1000 + per_ms > date_part('epoch', statement_timestamp()) * 1000
    )
  ))`;

/** How a job stands among the jobs of its limit key, as of one moment. */
export interface LimitKeyState {
  readonly key: string;
  /** The ids of the key's jobs that run. */
  readonly running: readonly number[];
  /** How many jobs of the key may run at once. Null if no worker has ever known `perKey` for the job's queue. */
  readonly maxRunning: number | null;
  /** How many due jobs of the key come before the job. {@link MOST_COUNTED} means that many or more. */
  readonly ahead: number;
}

/** At most this many jobs of a limit key are counted. */
const MOST_COUNTED = 10_000;

/** The jobs of a queue's row that still run, with their limit keys. */
const RUNNING = `select id, fair_key ${runningOf("limited")} and fair_key is not null`;

const KEY_STATE = statement(
  "key_state",
  `
  select to_json(found)::text as state from (
    select ${shownLimitKey("job.")} as key, limited.max_per_key as "maxRunning",
      (select coalesce(json_agg(id order by id), '[]') from (${RUNNING}) as started where fair_key = ${shownLimitKey("job.")}) as running,
      (select count(*) from (
        select from generate_series(0, job.priority) as level(priority) cross join lateral (
          select from {jobs} as earlier
          where ${keyInLine("job.queue", "level.priority::smallint", shownLimitKey("job."))} and ${hasNoLease()}
            and (level.priority < job.priority or (available_at, id) < (${shownDueAt("job.")}, job.id))
          order by name limit ${MOST_COUNTED}
        ) as earlier limit ${MOST_COUNTED}
      ) as earlier) as ahead
    from {jobs} as job left join {limits} as limited on limited.queue = job.queue
    where job.id = $id::bigint
  ) as found`,
);

/** Reads the state of the limit key of a job. Locks nothing. */
export async function limitKeyState(
  executor: Executor,
  tables: TableNames,
  id: number,
): Promise<LimitKeyState | null> {
  const [row] = await executor.run(KEY_STATE(tables, { id }));
  return readJson(row?.["state"]);
}

/** The part of a job's circumstances that limits decide by. */
interface JobWithinLimits {
  readonly job: { readonly queue: string; readonly availableAt: Date };
  readonly now: Date;
  readonly limit: LimitState | null;
  readonly key: LimitKeyState | null;
}

type Reason = { readonly reason: "limited" | "unserved"; readonly text: string } | undefined;

/** Tells whether the limit of its queue holds a due job back. */
export function limitReason({ job, limit, now }: JobWithinLimits): Reason {
  if (limit === null || job.availableAt > now) return undefined;
  const { running, maxRunning, maxStarts, perMs, nextStartAt } = limit;
  const reached = `The limit of its queue "${job.queue}" is reached:`;
  if (maxRunning !== null && running >= maxRunning)
    return { reason: "limited", text: `${reached} ${running} of ${maxRunning} jobs run.` };
  if (nextStartAt === null || nextStartAt <= now) return undefined;
  const text = `${reached} ${maxStarts} starts in ${perMs} ms. The next one may be at ${timeText(nextStartAt, now)}.`;
  return { reason: "limited", text };
}

/** So many of the running jobs of a limit key are named. */
const NAMED = 5;

/** Tells whether the limit of its limit key holds a due job back. */
export function limitKeyReason({ job, key, now }: JobWithinLimits): Reason {
  if (key === null || job.availableAt > now) return undefined;
  const { running, maxRunning } = key;
  if (maxRunning === null) {
    const text = `It has a limit key, and no worker has known a limit for the keys of queue "${job.queue}" yet: start one whose createQueue() has it.`;
    return { reason: "unserved", text };
  }
  if (running.length < maxRunning) return undefined;
  const more = running.length > NAMED ? ", …" : "";
  const text = `It waits for a place of its limit key "${key.key}": ${running.length} of ${maxRunning} jobs run (${running.slice(0, NAMED).join(", ")}${more}).`;
  return { reason: "limited", text };
}

/** A limit key of which as many jobs run as may, while others wait for their ends. */
export interface FullKey {
  readonly queue: string;
  readonly key: string;
  readonly running: number;
  readonly maxRunning: number;
  /** How many due jobs of the key wait. 10,000 means that many or more. */
  readonly waiting: number;
}

const FULL_KEYS = statement(
  "full_keys",
  `
  select to_json(full_key)::text as key from (
    select queue, fair_key as key, started as running, max_per_key as "maxRunning", (
      select count(*) from (
        select from generate_series(0, 9) as level(priority) cross join lateral (
          select from {jobs}
          where ${keyInLine("full_key.queue", "level.priority::smallint", "full_key.fair_key")} and ${hasNoLease()}
          order by name limit ${MOST_COUNTED}
        ) as waiting limit ${MOST_COUNTED}
      ) as waiting
    ) as waiting
    from (
      select limited.queue, limited.max_per_key, started.fair_key, count(*) as started
      from {limits} as limited cross join lateral (${RUNNING}) as started
      group by limited.queue, limited.max_per_key, started.fair_key having count(*) >= limited.max_per_key
    ) as full_key
  ) as full_key
  where waiting > 0 order by waiting desc, queue, key limit $limit::int`,
);

/** The part of `Admin` that shows limit keys. */
export interface LimitsAdmin {
  /**
   * Lists the limit keys of which as many jobs run as may while others wait, those with the most waiting
   * jobs first.
   *
   * @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of its range.
   * @example
   * for (const { key, running, waiting } of await admin.listFullKeys(db)) console.log(key, running, waiting);
   */
  readonly listFullKeys: (
    db: PgExecutor,
    options?: {
      /** How many keys are listed: 1 to 1,000. @default 10 */
      readonly limit?: number | undefined;
    },
  ) => Promise<readonly FullKey[]>;
}

export const limitsAdmin = ({ tables }: AdminQueue): LimitsAdmin => ({
  async listFullKeys(db, options = {}) {
    refuseUnknownOptions("listFullKeys()", options, ["limit"]);
    const { limit = 10 } = options;
    checkInteger("listFullKeys(): limit", limit, 1, 1_000);
    const rows = await executorOf("listFullKeys", db).run(FULL_KEYS(tables, { limit }));
    return rows.map(({ key }): FullKey => JSON.parse(String(key)));
  },
});

/** Says how full a limit key is: `"acme" in queue sync: 3 of 3 run, 120 wait`. */
export const fullKeyText = ({ queue, key, running, maxRunning, waiting }: FullKey): string =>
  `"${key}" in queue ${queue}: ${running} of ${maxRunning} run, ${waiting.toLocaleString("en")}${waiting >= MOST_COUNTED ? " or more" : ""} wait`;
