import type { Connection } from "../postgres/connection.js";
import type { ClaimRequest } from "../queries/claim/claim-request.js";
import type { ClaimAnswer } from "../queries/claim/claimed-row.js";
import { findUnansweredJobs } from "../queries/claim/find-unanswered-jobs.js";
import type { FollowUp } from "../queries/settle/follow-ups.js";
import { settleJobs } from "../queries/settle/settle.js";
import type { TableNames } from "../tables/table-names.js";
import type { Alarm } from "../time/alarm.js";
import { monotonicMs } from "../time/clock.js";
import type { Work } from "./choose-connection.js";
import { type ClaimInOrderOptions, claimInOrder } from "./claim/claim-in-order.js";
import { type ClaimLoop, type ClaimLoopOptions, createClaimLoop } from "./claim/claim-loop.js";
import type { ClaimPlan } from "./claim/claim-plan.js";
import type { Holdings } from "./hold/holdings.js";
import { sendClaims } from "./send-claims.js";
import { createSettleLoop } from "./settle/settle-loop.js";
import { dueAgainInMs, GIVEN_BACK, isGivenBack } from "./settle/settlement.js";

/** The two loops of a worker: one claims jobs, the other settles them. Neither waits for the other. */
export interface JobLoops
  extends Pick<ClaimLoop, "expect" | "wake" | "claimed" | "claimsHeld" | "hasUnansweredClaims"> {
  /** Runs until `finish` has been called and every outcome is written, or until `end` is called. */
  run(): Promise<void>;
  /** There may be an outcome to write, or room for jobs, or a reason to claim. */
  notice(): void;
  finish(): void;
  /** Ends the loops once their statements have been answered. */
  end(): void;
}

export interface JobLoopsOptions extends ClaimInOrderOptions {
  readonly workerId: string;
  readonly tables: TableNames;
  readonly createAlarm: () => Alarm;
  readonly processedKeysMs: number | null;
  /** Chooses the connection for a statement. */
  readonly over: (work: Work) => Connection;
  readonly plan: ClaimPlan;
  readonly holdings: Holdings;
  /** Adds to a claim what this worker knows of jobs that it cannot read. */
  readonly completed: (request: ClaimRequest) => ClaimRequest;
  /** Takes what was claimed by a statement sent at `sentAtMs`. */
  readonly onClaimed: (answer: ClaimAnswer, sentAtMs: number, request: ClaimRequest) => void;
  /** A job was enqueued for one that has failed. */
  readonly onFollowUp: (followUp: FollowUp) => void;
  readonly onError: (statement: string, error: unknown, retryInMs: number) => void;
}

/** Creates the loops of one worker. */
export function createJobLoops(options: JobLoopsOptions): JobLoops {
  const { workerId, tables, createAlarm, over, plan, holdings } = options;
  const settle = settleJobs(tables, options.processedKeysMs);
  const find = findUnansweredJobs(tables);
  let isOver = false;
  // After the end nobody waits for an outcome, and `worker.stopped` is to be the last event.
  const onError: typeof options.onError = (statement, error, retryInMs) => {
    if (!isOver) options.onError(statement, error, retryInMs);
  };

  const sendClaim = sendClaims({
    ...options,
    settle,
    sendAlong: (send) => outcomes.sendAlong(send),
    onError,
  });

  const claiming: ClaimLoopOptions = {
    alarm: createAlarm(),
    plan,
    send: (request) => sendClaim(options.completed(request)),
    room: holdings.room,
    reserve: holdings.reserve,
    onClaimed: options.onClaimed,
    unanswered: {
      find: (pairs, asked, kind) =>
        find(over("slow"), { workerId, pairs, asked, held: holdings.ids(), kind }),
      isHeld: holdings.has,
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
  };
  const claims = createClaimLoop(claimInOrder(options, claiming));

  const outcomes = createSettleLoop({
    alarm: createAlarm(),
    outcomes: holdings.outcomes,
    send: (items) => settle(over("short"), items),
    onSettled(items, followUps) {
      for (const followUp of followUps) options.onFollowUp(followUp);
      const settlements = items.map(({ settlement }) => settlement);
      if (settlements.some(isGivenBack)) plan.scanFully();
      const dueInMs = followUps.length > 0 ? 0 : dueAgainInMs(settlements);
      claims.expect(monotonicMs() + dueInMs);
    },
    onError: (error, retryInMs) => onError("settle", error, retryInMs),
  });

  return {
    async run() {
      // What the last claim has brought is given back.
      await Promise.all([claims.run().then(outcomes.finish), outcomes.run()]);
    },
    notice() {
      claims.notice();
      outcomes.notice();
    },
    expect: claims.expect,
    wake: claims.wake,
    claimed: claims.claimed,
    claimsHeld: claims.claimsHeld,
    hasUnansweredClaims: claims.hasUnansweredClaims,
    finish() {
      claims.finish();
      outcomes.hurry();
    },
    end() {
      isOver = true;
      claims.end();
      outcomes.end();
    },
  };
}
