/**
 * Delivers cancel requests to handlers without waiting for the next lease renewal (ADR 0018).
 *
 * A notification only triggers a check. The job's row is authoritative, since any role can send
 * NOTIFY.
 */
import { monotonicMs } from "../../base/time.js";
import type { Executor } from "../../db/executor.js";
import { readIntegers, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type Attempt, batchFenceSql, batchFenceValues } from "../../row/fence.js";
import { hasStatus } from "../../row/states.js";
import type { WorkerContext, WorkerFeature } from "../context.js";
import { CANCEL_REQUEST_PREFIX } from "../listen/sql.js";
import type { LeasedJob } from "./leased-job.js";

/** How often a worker that receives no notifications checks whether its jobs were cancelled. */
const CANCEL_POLL_MS = 200;
/** The minimum interval between checks, so that a burst of cancellations shares one query. */
const CANCEL_CHECK_COOLDOWN_MS = 50;

/**
 * Adds the background task that checks leased jobs for cancel requests. A listening worker checks
 * when notified. Any other worker polls, but only while a running handler has read its `signal`.
 *
 * @param cancel Cancels one of this worker's attempts.
 * @param isListening Whether notifications currently reach this worker.
 */
export function watchCancelRequests(
  context: WorkerContext,
  cancel: (leased: LeasedJob) => void,
  isListening: () => boolean,
  find = findCancelRequests,
): WorkerFeature {
  const ownPayload = CANCEL_REQUEST_PREFIX + context.workerId;
  let notifiedAtMs = -Infinity;
  /** A check for cancel requests is pending while `checksRequested` exceeds `checksServed`. */
  let checksRequested = 0;
  let checksServed = 0;
  /** When to poll for cancel requests next. `Infinity` while no job is leased. */
  let pollAtMs = Infinity;
  let cooldownEndMs = 0;
  let wasPolling = false;

  const poll = (nowMs: number): void => {
    const isPolling = !isListening();
    // Check once more after LISTEN resumes, to cover notifications missed since the last poll.
    if ((isPolling || wasPolling) && [...context.leasedJobs.all()].some(needsCancelPolling))
      checksRequested += 1;
    wasPolling = isPolling;
    pollAtMs = context.leasedJobs.isEmpty() ? Infinity : nowMs + CANCEL_POLL_MS;
  };

  const check = async (): Promise<void> => {
    const requestedAtStart = checksRequested;
    const candidates = [...context.leasedJobs.all()].filter(mayBeCancelled);
    if (candidates.length > 0) {
      const attempts = candidates.map(({ job }) => job);
      const ids = new Set(await find(context.connectionFor("short"), context.tables, attempts));
      for (const leased of candidates)
        if (ids.has(leased.job.id) && mayBeCancelled(leased)) cancel(leased);
    }
    checksServed = requestedAtStart;
    cooldownEndMs = monotonicMs() + CANCEL_CHECK_COOLDOWN_MS;
  };

  const { wake } = context.tasks.add({
    name: "find cancel requests",
    async run() {
      const nowMs = monotonicMs();
      if (nowMs >= pollAtMs) poll(nowMs);
      if (checksRequested > checksServed && nowMs >= cooldownEndMs) await check();
      return (checksRequested > checksServed ? cooldownEndMs : pollAtMs) - monotonicMs();
    },
  });

  const requestCheck = (): void => {
    checksRequested += 1;
    wake();
  };

  return {
    onNotification(payload) {
      if (payload !== ownPayload) return;
      notifiedAtMs = monotonicMs();
      requestCheck();
    },
    beforeRun(jobs, { sentAtMs }) {
      if (jobs.length === 0) return;
      // A cancel notification can arrive before the response of the claim that leased the job.
      if (sentAtMs <= notifiedAtMs) requestCheck();
      if (pollAtMs !== Infinity) return;
      wasPolling = !isListening();
      pollAtMs = monotonicMs() + CANCEL_POLL_MS;
      wake();
    },
  };
}

/**
 * Whether to check this job for a cancel request. A job whose handler has finished needs no check,
 * because the statement that writes its outcome makes one.
 */
const mayBeCancelled = ({ phase, abortReason }: LeasedJob): boolean =>
  (phase === "waiting" || phase === "running") && abortReason?.code !== "JOB_CANCELLED";

const needsCancelPolling = (leased: LeasedJob): boolean =>
  leased.wasSignalAccessed && mayBeCancelled(leased);

const FIND_CANCEL_REQUESTS = statement(
  "find_cancel_requests",
  `
  select string_agg(job.id::text, ',') as ids
  from unnest($leased_ids::text::bigint[]) as leased(id)
  -- LATERAL with LIMIT forces a lookup by id, regardless of table statistics.
  cross join lateral (
    select id from {jobs}
    where id = leased.id and cancel_requested_at is not null and ${hasStatus("running")} and ${batchFenceSql("leased")}
    limit 1
  ) as job`,
);

/** Returns the job ids of the attempts that have a cancel request. Takes no row locks. */
export async function findCancelRequests(
  executor: Executor,
  tables: TableNames,
  attempts: readonly Attempt[],
): Promise<readonly number[]> {
  const values = batchFenceValues("leased", attempts);
  const [row] = await executor.run(FIND_CANCEL_REQUESTS(tables, values));
  return readIntegers(row?.["ids"]);
}
