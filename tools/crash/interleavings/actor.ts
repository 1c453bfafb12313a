import type pg from "pg";
import { modeOf, requeueJobs } from "../../../src/admin/requeue/requeue.js";
import { cancelJobs } from "../../../src/admin/sql/change-jobs.js";
import { runPieces } from "../../../src/db/compose.js";
import type { Executor, Row } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { guardJob } from "../../../src/engine/attempt/commit-sql.js";
import { type ClaimAnswer, readClaim } from "../../../src/engine/claim/answer.js";
import { claimJobs, claimPiece } from "../../../src/engine/claim/loop.js";
import type { ClaimRequest } from "../../../src/engine/claim/request.js";
import { createScanPositions } from "../../../src/engine/claim/scan-positions.js";
import { findUnansweredJobs } from "../../../src/engine/claim/unanswered.js";
import { renewLeases } from "../../../src/engine/hold/leases.js";
import { GIVEN_BACK } from "../../../src/engine/settle/endings.js";
import {
  type SettleItem,
  type Settlement,
  settleJobs,
  settlePiece,
} from "../../../src/engine/settle/sql.js";
import { unblockHeads } from "../../../src/features/ordering/sql.js";
import { withSuccessors } from "../../../src/features/ordering/successors.js";
import type { Attempt } from "../../../src/row/fence.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";

/** Somebody who takes one step after the other, each of them one statement. */
export interface Actor {
  readonly name: string;
  readonly steps: readonly Step[];
}

/** One statement. */
export type Step = () => Promise<unknown>;

/** The connection of one actor. */
export interface Session {
  /** How it is called in `locked_by` and in the audit trail. */
  readonly who: string;
  readonly client: pg.Client;
  readonly pid: number;
}

/** What an actor holds while a job is its own. */
export interface Hold {
  jobId: number;
  version: number;
  claimedUs: number;
  /** What the guard said, if it was asked. */
  guard: "none" | "held" | "refused";
}

/** How the statements of the library name what an actor holds. */
export const attemptOf = ({ jobId, version, claimedUs }: Hold): Attempt => ({
  id: jobId,
  leaseVersion: version,
  claimedUs,
});

const tables = tableNames();
const settle = settleJobs(tables, FEATURE_SQL);
const guard = guardJob(tables);
const requeue = requeueJobs(modeOf("requeue"));
const heads = unblockHeads(tables);

/** So long that time passes by the step that moves it only. */
export const LEASE_MS = 60_000;

/** Sends the library's statements over an actor's connection. They are planned once, as on a worker's own. */
export const executorOf = ({ client }: Session): Executor => ({
  run: async ({ name, text, values }) =>
    (await client.query<Row & pg.QueryResultRow>({ name, text, values: [...values] })).rows,
});

/**
 * All that is due lies before the scan positions, as for a worker that has looked before: suspected crashers are looked
 * for there only.
 */
const pairsNow = () =>
  createScanPositions(["default"])
    .nextPairs()
    .map((pair) => ({ ...pair, position: { atUs: Date.now() * 1_000, id: 0 } }));

const claimsNow = () => ({
  pairs: pairsNow(),
  names: ["ordered"],
  inFront: 2,
});

/** A claim with a scan, as a worker with one free slot sends it. */
const requestOf = ({ who }: Session, names: readonly string[]): ClaimRequest => ({
  workerId: who,
  pairs: pairsNow(),
  names,
  free: 1,
  prefetch: 0,
  leaseMs: LEASE_MS,
  leaseMsByName: {},
  scan: { reachMs: null, exclusive: false, suspectedCrashers: 1 },
  peeks: false,
  hasBacklog: false,
  held: () => [],
  ids: [],
});

async function take(session: Session, hold: Hold, { jobs: [job] }: ClaimAnswer): Promise<void> {
  if (job === undefined || job.isProcessed) return;
  hold.jobId = job.id;
  hold.version = job.leaseVersion;
  hold.claimedUs = job.claimedUs;
  if (job.name.endsWith("settle")) await tellsOutside(session, hold);
}

/** Claims one job of these names. */
export const claims =
  (session: Session, hold: Hold, names: readonly string[]): Step =>
  async () => {
    const read = await claimJobs(executorOf(session), tables, requestOf(session, names));
    await take(session, hold, read());
  };

/** Completes the job that the actor believes to hold, by a claim that may start the next job of its ordering key. */
export const passesOn =
  (session: Session, hold: Hold, key: string): Step =>
  async () => {
    if (hold.version === 0) return;
    const item: SettleItem = {
      ...attemptOf(hold),
      settlement: { way: "complete" },
      recordsIdempotencyKey: false,
      passesOn: { queue: "default", key },
    };
    const request = { ...requestOf(session, ["ordered-settle"]), held: () => [item.id] };
    const said = await runPieces(executorOf(session), tables, [
      settlePiece([item], FEATURE_SQL, null),
      claimPiece(withSuccessors(request, [item], false), tables),
    ]);
    await take(session, hold, readClaim(said(), request));
  };

/** What is not committed with the completion has happened by the time that it is settled. */
const tellsOutside = ({ client, who }: Session, { jobId, version }: Hold): Promise<unknown> =>
  client.query(
    "insert into ledger.outside (no, job_id, attempt, version, who) values ($1, $1, 0, $2, $3)",
    [jobId, version, who],
  );

/** Renews the lease that the actor believes to hold. */
export const renews =
  (session: Session, hold: Hold): Step =>
  async () => {
    if (hold.version === 0) return;
    const lease = { ...attemptOf(hold), leaseMs: LEASE_MS };
    await renewLeases(executorOf(session), tables, [lease]);
  };

/** Settles the attempt that the actor believes to hold. */
export const settles =
  (session: Session, hold: Hold, settlement: Settlement): Step =>
  async () => {
    if (hold.version === 0) return;
    // Whose job a commit has completed has its key recorded by it.
    const recordsIdempotencyKey = settlement.way !== "discard";
    const item = { ...attemptOf(hold), settlement, recordsIdempotencyKey };
    await settle(executorOf(session), [item]);
  };

/** Finds what carries the actor's name and what it does not know of, and gives it back. */
export function releaseSteps(session: Session): Step[] {
  let found: Awaited<ReturnType<typeof findUnansweredJobs>> = [];
  return [
    async () => {
      found = await findUnansweredJobs(executorOf(session), tables, {
        workerId: session.who,
        pairs: createScanPositions(["default"]).nextPairs(),
        asked: 10,
        held: [],
      });
    },
    async () => {
      if (found.length === 0) return;
      const items = found.map((job) => ({
        ...job,
        settlement: GIVEN_BACK,
        recordsIdempotencyKey: false,
      }));
      await settle(executorOf(session), items);
    },
  ];
}

const alone = (id: number) => ({ ids: [id], isInTransaction: false, transaction: null });

/** Cancels the job at the start, as an operator does. */
export const cancels =
  (session: Session, { jobId }: Hold): Step =>
  () =>
    cancelJobs(executorOf(session), tables, alone(jobId));

/** Queues the job at the start again, if it has failed or was cancelled. */
export const requeues =
  (session: Session, { jobId }: Hold): Step =>
  () =>
    requeue(executorOf(session), tables, alone(jobId));

/** Lets the next job of an ordering key run, as a worker does when one of its jobs has ended. */
export const frees =
  (session: Session, key: string): Step =>
  () =>
    heads.ofKeys(executorOf(session), [{ queue: "default", key }], claimsNow());

/** The same for every key, as a worker that searches. */
export const searches =
  (session: Session): Step =>
  () =>
    heads.search(executorOf(session), { after: null, limit: 10 }, claimsNow());

/** The statements of a `commit`: begin, effect, guard, and the end that the guard allows. Some drivers send the last two together. */
export function commitSteps(session: Session, hold: Hold): Step[] {
  const { client, who } = session;
  const unlessIdle =
    (step: Step): Step =>
    async () =>
      hold.version === 0 ? undefined : step();
  return [
    unlessIdle(() => client.query("begin isolation level read committed")),
    unlessIdle(() =>
      client.query(
        "insert into ledger.effects (no, job_id, attempt, version, who) values ($1, $1, 0, $2, $3)",
        [hold.jobId, hold.version, who],
      ),
    ),
    unlessIdle(async () => {
      const attempt = { ...attemptOf(hold), hasIdempotencyKey: true, result: null };
      const answer = await guard.run(executorOf(session), attempt);
      hold.guard = answer === "held" ? "held" : "refused";
    }),
    unlessIdle(() => client.query(hold.guard === "held" ? "commit" : "rollback")),
  ];
}

/** Time passes until every lease has run out. It leaves no trace in the audit trail, as time does not. */
export const expires =
  (session: Session): Step =>
  () =>
    session.client.query(
      `begin; set local crash.unwatched = on;
       update public.queue_jobs set lease_until = statement_timestamp() - interval '1 millisecond'
       where status = 'running';
       commit`,
    );
