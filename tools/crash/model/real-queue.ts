import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, isQueueError } from "drizzle-queue";
import { type CancelResult, createAdmin, type RequeueResult } from "drizzle-queue/admin";
import type pg from "pg";
import { z } from "zod";
import type { Executor, Row } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { claimJobs } from "../../../src/engine/claim/loop.js";
import type { ClaimResult } from "../../../src/engine/claim/result.js";
import { createScanCursors } from "../../../src/engine/claim/scan-cursors.js";
import { createCommitGuard, type LeaseCheckResult } from "../../../src/engine/commit/commit-sql.js";
import { type RenewalResult, renewLeases } from "../../../src/engine/lease/renewal-sql.js";
import type { SettleItem, Settlement, UnsettledReason } from "../../../src/engine/settle/sql.js";
import { createOutcomeWriter } from "../../../src/engine/settle/sql.js";
import type { Attempt } from "../../../src/row/fence.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import type { Claim, EnqueueItem, ModelOutcome } from "./commands.js";
import { LEASE_MS, type ModelLease } from "./model.js";

const queue = createQueue({
  jobs: defineJobs({ work: defineJob({ payload: z.object({ input: z.number() }) }) }),
});
const admin = createAdmin({ queue });
const tables = tableNames();
const settle = createOutcomeWriter(tables, FEATURE_SQL);
const guard = createCommitGuard(tables);

const endSettlement = (
  status: "queued" | "failed" | "cancelled",
  isUncounted: boolean,
  delayMs: number | null,
) =>
  ({
    kind: "end",
    status,
    delayMs,
    isUncounted,
    error: null,
    errorLine: null,
  }) as const;

const SETTLEMENTS: Readonly<Record<ModelOutcome, Settlement>> = {
  complete: { kind: "complete" },
  remove: { kind: "remove" },
  retry: endSettlement("queued", false, 0),
  release: endSettlement("queued", true, null),
  lose: { ...endSettlement("queued", true, null), hasLostLease: true },
  fail: endSettlement("failed", false, null),
  cancel: endSettlement("cancelled", false, null),
};

/** The result of an enqueue, in input order. */
export type EnqueueOutcome =
  | readonly { readonly id: number; readonly created: boolean }[]
  | "conflict";

/** The real queue, driven one statement at a time. */
export interface RealQueue {
  clear(): Promise<void>;
  enqueue(item: EnqueueItem): Promise<EnqueueOutcome>;
  enqueueMany(items: readonly EnqueueItem[]): Promise<EnqueueOutcome>;
  /** `held`: the claiming worker's own jobs. `ids`: the jobs to claim by id. */
  claim(
    claim: Claim,
    about: { readonly held: readonly number[]; readonly ids: readonly number[] },
  ): Promise<ClaimResult>;
  settle(hold: ModelLease, end: ModelOutcome): Promise<UnsettledReason | undefined>;
  renew(hold: ModelLease): Promise<"renewed" | RenewalResult>;
  commit(hold: ModelLease): Promise<LeaseCheckResult>;
  cancel(id: number): Promise<CancelResult>;
  requeue(id: number): Promise<RequeueResult>;
  /** Requests cancellation with plain SQL instead of the admin API. */
  cancelByHand(id: number): Promise<void>;
  /** Simulates the passage of time by moving due times and leases into the past. */
  advance(ms: number): Promise<void>;
  stored(): Promise<Row>;
}

export function createRealQueue(client: pg.Client): RealQueue {
  const db = drizzle(client);
  const rows = async (text: string, values: unknown[] = []): Promise<Row[]> =>
    (await client.query<Row & pg.QueryResultRow>(text, values)).rows;
  const executor: Executor = { run: ({ text, values }) => rows(text, [...values]) };
  /** When each attempt was claimed, by job and version. The model has no such times. */
  const claimTimes = new Map<string, number>();
  const toAttempt = ({ jobId: id, version }: ModelLease): Attempt => ({
    id,
    leaseVersion: version,
    claimedUs: claimTimes.get(`${id} ${version}`) ?? 0,
  });
  return {
    async clear() {
      await rows("truncate public.queue_jobs, public.queue_processed_keys restart identity");
    },
    enqueue: (item) =>
      catchConflict(async () => [
        await queue.enqueueNow(db, "work", { input: item.input }, toEnqueueOptions(item)),
      ]),
    enqueueMany: (items) =>
      catchConflict(() =>
        db.transaction((tx) =>
          queue.enqueueMany(
            tx,
            items.map((item) => ({
              name: "work" as const,
              payload: { input: item.input },
              options: toEnqueueOptions(item),
            })),
          ),
        ),
      ),
    async claim(claim, { held, ids }) {
      const read = await claimJobs(executor, tables, {
        ...claimRequest(claim),
        leasedIds: () => held,
        ids,
      });
      const result = read();
      for (const job of [...result.jobs, ...result.ended])
        claimTimes.set(`${job.id} ${job.leaseVersion}`, job.claimedUs);
      return result;
    },
    async settle(hold, end) {
      return (await settle(executor, [settleItem(toAttempt(hold), end)])).unsettled.get(hold.jobId);
    },
    async renew(hold) {
      const lease = { ...toAttempt(hold), leaseMs: LEASE_MS };
      const results = await renewLeases(executor, tables, [lease]);
      return results.get(hold.jobId) ?? "renewed";
    },
    async commit(hold) {
      await client.query("begin isolation level read committed");
      const attempt = { ...toAttempt(hold), hasIdempotencyKey: true, result: null };
      const result = await guard.run(executor, attempt);
      // Like a worker, send COMMIT regardless of the guard's result.
      await client.query("commit");
      return result;
    },
    cancel: (id) => admin.cancel(db, id),
    requeue: (id) => admin.requeue(db, id),
    async cancelByHand(id) {
      await rows("update public.queue_jobs set cancel_requested_at = now() where id = $1", [id]);
    },
    async advance(ms) {
      await rows(
        `update public.queue_jobs set lease_until = lease_until - $1 * interval '1 millisecond',
           available_at = available_at - $1 * interval '1 millisecond'`,
        [ms],
      );
    },
    async stored() {
      const [row] = await rows(STORED_STATE_SQL);
      return row ?? {};
    },
  };
}

const STORED_STATE_SQL = `
  select coalesce((select json_agg(json_build_object('id', id, 'status', status, 'attempts', attempts,
      'version', lease_version, 'expired', expired_leases, 'leased', lease_until is not null) order by id)
      from public.queue_jobs), '[]') as jobs,
    coalesce((select json_agg(json_build_object('key', idempotency_key, 'id', job_id) order by idempotency_key)
      from public.queue_processed_keys), '[]') as keys`;

const toEnqueueOptions = ({ key, maxAttempts, delayMs }: EnqueueItem) => ({
  idempotencyKey: key,
  maxAttempts,
  delay: { milliseconds: delayMs },
});

async function catchConflict(enqueue: () => Promise<EnqueueOutcome>): Promise<EnqueueOutcome> {
  try {
    return await enqueue();
  } catch (error) {
    if (isQueueError(error, "IDEMPOTENCY_CONFLICT")) return "conflict";
    throw error;
  }
}

const settleItem = (attempt: Attempt, end: ModelOutcome): SettleItem => ({
  ...attempt,
  settlement: SETTLEMENTS[end],
  recordsIdempotencyKey: end === "complete" || end === "remove",
});

const claimRequest = ({ free, prefetch, scans, suspectedCrashers: maxPoisonSuspects }: Claim) => ({
  workerId: "worker",
  // For a scan, place the cursors after all due jobs, as in a worker that has polled before.
  queueCursors: createScanCursors(["default"])
    .nextPairs()
    .map((pair) => ({
      ...pair,
      cursor: scans ? { atUs: Date.now() * 1_000 + 1_000_000, id: 0 } : null,
    })),
  names: ["work"],
  free,
  prefetch,
  leaseMs: LEASE_MS,
  leaseMsByName: {},
  scan: scans ? { lookbackMs: null, exclusive: false, maxPoisonSuspects } : undefined,
  peeksPastLimit: scans,
  hasBacklog: false,
  leasedIds: () => [],
  ids: [],
});
