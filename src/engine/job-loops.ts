import { monotonicMs } from "../base/time.js";
import { runPieces } from "../db/compose.js";
import type { Connection } from "../db/connection.js";
import { isAnswered } from "../db/sql-errors.js";
import type { TableNames } from "../db/table-names.js";
import type { ClaimAnswer } from "./claim/answer.js";
import { readClaim } from "./claim/answer.js";
import { type ClaimLoop, createClaimLoop } from "./claim/loop.js";
import type { ClaimPlans } from "./claim/plan.js";
import type { ClaimRequest } from "./claim/request.js";
import { claimJobs, claimPiece } from "./claim/sql.js";
import { findUnansweredJobs } from "./claim/unanswered.js";
import type { Work } from "./connections.js";
import type { LoopAlarms, RefusedJobs, WorkerContext, WorkerFeature } from "./context.js";
import type { Holdings } from "./hold/holdings.js";
import type { LeaseKeeper } from "./hold/leases.js";
import type { PausedQueues } from "./listen/arrivals.js";
import { dueAgainInMs, GIVEN_BACK, isGivenBack } from "./settle/endings.js";
import { createSettleLoop } from "./settle/outcomes.js";
import type { SettleItem } from "./settle/sql.js";
import {
  type FeatureSql,
  readSettled,
  type Settle,
  type Settled,
  settleJobs,
  settlePiece,
} from "./settle/sql.js";

/** The two loops of a worker: one claims jobs, the other settles them. Neither waits for the other. */
export interface JobLoops extends Pick<ClaimLoop, "wake" | "claimed" | "claimsHeld"> {
  start(): void;
  /** Learns which queues are paused. Gives back their jobs that have not started, and claims from those that go on. */
  learnPauses(...told: Parameters<PausedQueues["learn"]>): void;
  /** Claims no more. Resolves when every outcome is written. */
  finish(): Promise<unknown>;
  /** Ends the loops once their statements have been answered. */
  end(): void;
}

interface LoopParts {
  readonly plan: ClaimPlans;
  readonly alarms: LoopAlarms;
  readonly holdings: Holdings;
  readonly keeper: LeaseKeeper;
  readonly featureSql: FeatureSql;
}

/** Creates the loops of one worker. */
export function createJobLoops(
  context: WorkerContext,
  features: readonly WorkerFeature[],
  { plan, alarms, holdings, keeper, featureSql }: LoopParts,
): JobLoops {
  const { workerId, tables, over, held, loops } = context;
  const { processedKeysMs } = context.settings.retention;
  const settle = settleJobs(tables, featureSql, processedKeysMs);
  const find = findUnansweredJobs(tables);
  let running: Promise<unknown> = Promise.resolve();
  let isOver = false;
  // After the end nobody waits for an outcome, and `worker.stopped` is to be the last event.
  const onError = (statement: string, error: unknown, retryInMs: number): void => {
    if (!isOver) context.connections.report(statement, error, retryInMs);
  };

  const learnPauses: JobLoops["learnPauses"] = (...told) => {
    const { paused, hasResumed } = context.pauses.learn(...told);
    if (paused.size > 0) holdings.withdraw(paused);
    // Jobs that were given back at the pause lie before the scan positions: they had been claimed.
    if (hasResumed) loops.scanFully();
  };

  const settling = createSettleLoop({
    alarm: alarms.settle,
    outcomes: holdings.outcomes,
    send: (items) => settle(over("short"), items),
    onSettled(items, settled) {
      for (const feature of features) feature.afterSettle?.(settled);
      const settlements = items.map(({ settlement }) => settlement);
      if (settlements.some(isGivenBack)) plan.scanFully();
      // So a job that sleeps or is retried comes back on time. Any other worker learns that time from its claims.
      loops.expect(monotonicMs() + dueAgainInMs(settlements));
    },
    onError: (error, retryInMs) => onError("settle", error, retryInMs),
  });

  const { sendAlong } = settling;
  const sendClaim = sendClaims({
    tables,
    featureSql,
    processedKeysMs,
    over,
    settle,
    sendAlong,
    onError,
  });
  const send = (request: ClaimRequest): Promise<() => ClaimAnswer> =>
    sendClaim(features.reduce((asked, feature) => feature.beforeClaim?.(asked) ?? asked, request));

  const checks = features.flatMap(({ checkClaim }) => checkClaim ?? []);
  /** The plan still learns of the refused jobs of an answer, since its scan positions go by them. */
  const refusedIn = new WeakMap<ClaimAnswer, RefusedJobs>();
  const sendAndCheck = async (request: ClaimRequest): Promise<() => ClaimAnswer> => {
    const answer = (await send(request))();
    const refused = await Promise.all(checks.map((check) => check(answer)));
    refusedIn.set(answer, new Map(refused.flatMap((jobs) => [...jobs])));
    return () => answer;
  };

  const claiming = createClaimLoop({
    alarm: alarms.claim,
    plan,
    send: checks.length === 0 ? send : sendAndCheck,
    room: holdings.room,
    reserve: context.capacity.reserve,
    onClaimed(whole, sentAtMs, request) {
      const refused = refusedIn.get(whole);
      const answer = refused ? holdings.leaveOut(whole, refused) : whole;
      const claim = { request, answer, sentAtMs };
      if (answer.paused !== undefined) learnPauses(answer.paused, sentAtMs, plan.queuesOf(request));
      // Before any handler starts: one that blocks the event loop at once is to be noticed too.
      if (answer.jobs.length + answer.ended.length > 0) keeper.watch();
      context.arrivals.observe(answer.jobs.length);
      for (const feature of features) feature.afterClaim?.(claim);
      const jobs = holdings.hold(answer, sentAtMs);
      for (const feature of features) feature.beforeRun?.(jobs, claim);
      holdings.offer(jobs, request.free);
    },
    unanswered: {
      duties: context.duties,
      find: (pairs, asked, kind) =>
        find(over("slow"), { workerId, pairs, asked, held: held.ids(), kind }),
      isHeld: held.has,
      async giveBack(attempts) {
        const given = { settlement: GIVEN_BACK, recordsKey: false };
        await settle(
          over("short"),
          attempts.map((attempt) => ({ ...attempt, ...given })),
        );
        plan.scanFully();
      },
    },
    onError,
  });

  return {
    start() {
      // What the last claim has brought is given back.
      running = Promise.all([claiming.run().then(settling.finish), settling.run()]);
    },
    learnPauses,
    wake: claiming.wake,
    claimed: claiming.claimed,
    claimsHeld: claiming.claimsHeld,
    finish() {
      claiming.finish();
      settling.hurry();
      return running;
    },
    end() {
      isOver = true;
      claiming.end();
      settling.end();
    },
  };
}

export interface SendClaimsOptions {
  readonly tables: TableNames;
  readonly featureSql: FeatureSql;
  readonly processedKeysMs: number | null;
  readonly settle: Settle;
  /** Chooses the connection for a statement. */
  readonly over: (work: Work) => Connection;
  /** Has outcomes that wait leave by `send`, if there are any. */
  readonly sendAlong: (send: (items: readonly SettleItem[]) => Promise<Settled>) => void;
  readonly onError: (statement: string, error: unknown, retryInMs: number) => void;
}

/** Sends a claim; its answer is read when that is asked for. */
export type SendClaim = (request: ClaimRequest) => Promise<() => ClaimAnswer>;

/**
 * Creates the function that sends a worker's claims, and outcomes with them. The number of statements is what costs:
 * about 130 µs of the server's time for each, against 7 µs for a job (ADR 0011).
 *
 * If the server refuses both together, each goes by itself, and errors for itself.
 */
export function sendClaims(options: SendClaimsOptions): SendClaim {
  const { tables, featureSql, processedKeysMs, settle, over, sendAlong } = options;
  const claim = claimJobs(tables);
  /** Whether the last claim was answered: else outcomes do not share what the next one meets. */
  let claimsWork = true;

  const together = async (
    connection: Connection,
    items: readonly SettleItem[],
    request: ClaimRequest,
  ) => {
    try {
      const pieces = [settlePiece(items, featureSql, processedKeysMs), claimPiece(request, tables)];
      const said = await runPieces(connection, tables, pieces);
      return {
        settled: readLater(() => readSettled(said())),
        claimed: () => readClaim(said(), request),
      };
    } catch (error) {
      if (!isAnswered(error)) throw error;
      const settled = settle(connection, items).then((answer) => {
        // Nobody else tells of it. The outcomes do not wait for the claim, which may take long.
        options.onError("settle", error, 0);
        return answer;
      });
      return { settled, claimed: claim(connection, request) };
    }
  };

  return async (request) => {
    const connection = over(workOf(request));
    let claimed: Promise<() => ClaimAnswer> | undefined;
    if (claimsWork && mayTakeOutcomes(request))
      sendAlong((items) => {
        const answer = together(connection, items, request);
        claimed = answer.then((parts) => parts.claimed);
        return answer.then((parts) => parts.settled);
      });
    try {
      const read = await (claimed ?? claim(connection, request));
      claimsWork = true;
      return read;
    } catch (error) {
      claimsWork = false;
      throw error;
    }
  };
}

/** The next claim leaves before the answer is read. */
async function readLater(settled: () => Settled): Promise<Settled> {
  await new Promise((resolve) => void setImmediate(resolve));
  return settled();
}

function workOf({ scan, ids }: ClaimRequest): Work {
  if (scan?.isSlow === true) return "slow";
  return ids.length > 0 ? "aside" : "short";
}

/**
 * Whether outcomes may leave with a claim. Not with a full scan, which may turn out slow. Nor with a claim
 * that goes alone.
 */
const mayTakeOutcomes = ({ scan, ids, goesAlone }: ClaimRequest): boolean =>
  scan?.reachMs !== null && ids.length === 0 && goesAlone !== true;
