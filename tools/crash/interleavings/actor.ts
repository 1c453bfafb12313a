import type pg from "pg";
import { cancelJobs } from "../../../src/admin/change/sql.js";
import { requeueJobs } from "../../../src/admin/requeue/requeue.js";
import type { Executor, Row } from "../../../src/db/executor.js";
import { runFragments } from "../../../src/db/statements/compose.js";
import { tableNames } from "../../../src/db/table-names.js";
import { buildClaimFragment, claimJobs } from "../../../src/engine/claim/loop.js";
import { findOrphanedLeases } from "../../../src/engine/claim/orphaned-leases.js";
import type { ClaimRequest } from "../../../src/engine/claim/request.js";
import { type ClaimResult, parseClaimResult } from "../../../src/engine/claim/result.js";
import { createScanCursors } from "../../../src/engine/claim/scan-cursors.js";
import { createCommitGuard } from "../../../src/engine/commit/commit-sql.js";
import { renewLeases } from "../../../src/engine/lease/renewal-sql.js";
import { RELEASE_SETTLEMENT } from "../../../src/engine/settle/outcome-mapping.js";
import {
  buildSettleFragment,
  createOutcomeWriter,
  type SettleItem,
  type Settlement,
} from "../../../src/engine/settle/sql.js";
import { createUnblocker } from "../../../src/features/ordering/sql.js";
import { withNextOrderedJobs } from "../../../src/features/ordering/successors.js";
import type { Attempt } from "../../../src/row/fence.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";

/** A simulated worker, producer or operator that runs its statements one at a time. */
export interface Actor {
  readonly name: string;
  readonly steps: readonly Step[];
}

/** One statement. */
export type Step = () => Promise<unknown>;

/** The connection of one actor. */
export interface Session {
  /** The actor's name in `locked_by` and in the audit trail. */
  readonly who: string;
  readonly client: pg.Client;
  readonly pid: number;
}

/** The lease that an actor believes it has. Version 0 means none. */
export interface ActorLease {
  jobId: number;
  version: number;
  claimedUs: number;
  /** The result of the commit guard, the statement that checks the lease before COMMIT. */
  guard: "none" | "leased" | "refused";
}

export const toAttempt = ({ jobId, version, claimedUs }: ActorLease): Attempt => ({
  id: jobId,
  leaseVersion: version,
  claimedUs,
});

const tables = tableNames();
const settle = createOutcomeWriter(tables, FEATURE_SQL);
const guard = createCommitGuard(tables);
const requeue = requeueJobs({ jobs: {}, tables }, "requeue");
const heads = createUnblocker(tables);

/** Long enough that leases expire only when a scenario expires them explicitly. */
export const LEASE_MS = 60_000;

/** Runs the library's statements on an actor's connection, prepared as a worker would. */
export const createExecutor = ({ client }: Session): Executor => ({
  run: async ({ name, text, values }) =>
    (await client.query<Row & pg.QueryResultRow>({ name, text, values: [...values] })).rows,
});

/**
 * Sets the scan cursors to now, as in a worker that has polled before. Claims search for suspected
 * poison jobs only behind the cursors.
 */
const cursorsAtNow = () =>
  createScanCursors(["default"])
    .nextPairs()
    .map((pair) => ({ ...pair, cursor: { atUs: Date.now() * 1_000, id: 0 } }));

const buildClaimScope = () => ({
  queueCursors: cursorsAtNow(),
  names: ["ordered"],
  cursorOffset: 2,
});

/** The claim of a worker with one free slot, including the scan for expired leases. */
const buildClaimRequest = ({ who }: Session, names: readonly string[]): ClaimRequest => ({
  workerId: who,
  queueCursors: cursorsAtNow(),
  names,
  free: 1,
  prefetch: 0,
  leaseMs: LEASE_MS,
  leaseMsByName: {},
  scan: { lookbackMs: null, exclusive: false, maxPoisonSuspects: 1 },
  peeksPastLimit: false,
  hasBacklog: false,
  leasedIds: () => [],
  ids: [],
});

async function storeClaim(
  session: Session,
  hold: ActorLease,
  { jobs: [job] }: ClaimResult,
): Promise<void> {
  if (job === undefined || job.isProcessed) return;
  hold.jobId = job.id;
  hold.version = job.leaseVersion;
  hold.claimedUs = job.claimedUs;
  if (job.name.endsWith("settle")) await recordExternalEffect(session, hold);
}

/** Claims one job with one of these names. */
export const claimStep =
  (session: Session, hold: ActorLease, names: readonly string[]): Step =>
  async () => {
    const read = await claimJobs(
      createExecutor(session),
      tables,
      buildClaimRequest(session, names),
    );
    await storeClaim(session, hold, read());
  };

/** Completes the actor's job and claims the next job of its ordering key in one statement. */
export const completeAndClaimNextStep =
  (session: Session, hold: ActorLease, key: string): Step =>
  async () => {
    if (hold.version === 0) return;
    const item: SettleItem = {
      ...toAttempt(hold),
      settlement: { kind: "complete" },
      recordsIdempotencyKey: false,
      freedOrderingKey: { queue: "default", key },
    };
    const request = {
      ...buildClaimRequest(session, ["ordered-settle"]),
      leasedIds: () => [item.id],
    };
    const readRows = await runFragments(createExecutor(session), tables, [
      buildSettleFragment([item], FEATURE_SQL, null),
      buildClaimFragment(withNextOrderedJobs(request, [item], false), tables),
    ]);
    await storeClaim(session, hold, parseClaimResult(readRows(), request));
  };

/** Records a non-transactional effect, which a handler performs before its job is settled. */
const recordExternalEffect = (
  { client, who }: Session,
  { jobId, version }: ActorLease,
): Promise<unknown> =>
  client.query(
    "insert into ledger.outside (no, job_id, attempt, version, who) values ($1, $1, 0, $2, $3)",
    [jobId, version, who],
  );

/** Renews the actor's lease, which may be stale. */
export const renewStep =
  (session: Session, hold: ActorLease): Step =>
  async () => {
    if (hold.version === 0) return;
    const lease = { ...toAttempt(hold), leaseMs: LEASE_MS };
    await renewLeases(createExecutor(session), tables, [lease]);
  };

/** Settles the actor's attempt, which may be stale. */
export const settleStep =
  (session: Session, hold: ActorLease, settlement: Settlement): Step =>
  async () => {
    if (hold.version === 0) return;
    // `discard` follows a commit, which has already recorded the idempotency key.
    const recordsIdempotencyKey = settlement.kind !== "discard";
    const item = { ...toAttempt(hold), settlement, recordsIdempotencyKey };
    await settle(createExecutor(session), [item]);
  };

/** Finds and releases jobs that the actor leased without receiving the claim's response. */
export function releaseSteps(session: Session): Step[] {
  let found: Awaited<ReturnType<typeof findOrphanedLeases>> = [];
  return [
    async () => {
      found = await findOrphanedLeases(createExecutor(session), tables, {
        workerId: session.who,
        pairs: createScanCursors(["default"]).nextPairs(),
        claimSize: 10,
        leasedIds: [],
      });
    },
    async () => {
      if (found.length === 0) return;
      const items = found.map((job) => ({
        ...job,
        settlement: RELEASE_SETTLEMENT,
        recordsIdempotencyKey: false,
      }));
      await settle(createExecutor(session), items);
    },
  ];
}

const singleJobTarget = (id: number) => ({ ids: [id], isInTransaction: false });

/** Cancels the scenario's initial job, as an operator would. */
export const cancelStep =
  (session: Session, { jobId }: ActorLease): Step =>
  () =>
    cancelJobs(createExecutor(session), tables, singleJobTarget(jobId));

/** Requeues the scenario's initial job if it has failed or was cancelled. */
export const requeueStep =
  (session: Session, { jobId }: ActorLease): Step =>
  () =>
    requeue(createExecutor(session), tables, singleJobTarget(jobId));

/** Unblocks the next job of an ordering key, as a worker does after finishing a job. */
export const unblockKeyStep =
  (session: Session, key: string): Step =>
  () =>
    heads.unblockKeys(createExecutor(session), [{ queue: "default", key }], buildClaimScope());

/** Searches all ordering keys for jobs to unblock, like the worker's background task. */
export const unblockAllKeysStep =
  (session: Session): Step =>
  () =>
    heads.search(createExecutor(session), { after: null, limit: 10 }, buildClaimScope());

/**
 * The statements of `commit()`: BEGIN, the effect, the lease guard, then COMMIT or ROLLBACK. Some
 * drivers pipeline the last two.
 */
export function commitSteps(session: Session, hold: ActorLease): Step[] {
  const { client, who } = session;
  const ifLeased =
    (step: Step): Step =>
    async () =>
      hold.version === 0 ? undefined : step();
  return [
    ifLeased(() => client.query("begin isolation level read committed")),
    ifLeased(() =>
      client.query(
        "insert into ledger.effects (no, job_id, attempt, version, who) values ($1, $1, 0, $2, $3)",
        [hold.jobId, hold.version, who],
      ),
    ),
    ifLeased(async () => {
      const attempt = { ...toAttempt(hold), hasIdempotencyKey: true, result: null };
      const result = await guard.run(createExecutor(session), attempt);
      hold.guard = result === "leased" ? "leased" : "refused";
    }),
    ifLeased(() => client.query(hold.guard === "leased" ? "commit" : "rollback")),
  ];
}

/** Expires all leases. Bypasses the audit trigger, because this simulates the passage of time. */
export const expireLeasesStep =
  (session: Session): Step =>
  () =>
    session.client.query(
      `begin; set local crash.unwatched = on;
       update public.queue_jobs set lease_until = statement_timestamp() - interval '1 millisecond'
       where status = 'running';
       commit`,
    );
