import { type Alarm, createRetryPause, monotonicMs } from "../../base/time.js";
import type { NamedJob } from "../listen/arrivals.js";
import type { ClaimAnswer } from "./answer.js";
import type { ClaimPlan } from "./plan.js";
import { type ClaimRequest, type ClaimRoom, claimError, isAnswerLost } from "./request.js";
import { createUnansweredClaims, type UnansweredSearch } from "./unanswered.js";

/**
 * Invariant: each claim reserves room for every job that it may bring. The reservation lasts until the jobs
 * are held, or the claim has errored. So any number of claims may be under way, and none has to know of another.
 *
 * The loop sends one claim after the other. It does not wait for a slow scan, and under a backlog
 * the next claim leaves before the last answer is read.
 */
export interface ClaimLoop {
  /** Runs until `finish` has been called and no claim is under way, or until `end` is called. */
  run(): Promise<void>;
  /** Somebody has enqueued this job. Without a job: several, of which nothing is known. */
  wake(job?: NamedJob): void;
  /** Resolves when the jobs of all claims that are under way now are held. */
  claimsHeld(): Promise<void>;
  finish(): void;
  /** Ends the loop once its claim has been answered. */
  end(): void;
  /** How many claims are over, also those that errored, and how many jobs they have brought or ended. */
  claimed(): { readonly claims: number; readonly jobs: number };
}

export interface ClaimLoopOptions {
  /** Rings when there may be room for jobs, or a reason to claim. */
  readonly alarm: Alarm;
  readonly plan: ClaimPlan;
  /** Sends a claim. Its answer is parsed when it is asked for, since that takes time with many jobs. */
  readonly send: (request: ClaimRequest) => Promise<() => ClaimAnswer>;
  /** There is no room while the worker stops. */
  readonly room: () => ClaimRoom;
  /** Reserves room for so many jobs. The function that it returns ends the reservation. */
  readonly reserve: (jobs: number) => () => void;
  /** Takes the jobs of a claim that was sent at `sentAtMs`. */
  readonly onClaimed: (answer: ClaimAnswer, sentAtMs: number, request: ClaimRequest) => void;
  readonly unanswered: UnansweredSearch;
  readonly onError: (statement: string, error: unknown, retryInMs: number) => void;
}

/** Creates the loop that claims. */
export function createClaimLoop(options: ClaimLoopOptions): ClaimLoop {
  const { alarm, plan } = options;
  const pause = createRetryPause();
  const claimsHeld = async (): Promise<void> => void (await Promise.all(underWay));
  const unanswered = createUnansweredClaims({
    ...options.unanswered,
    claimsHeld,
    onEmpty: alarm.ring,
    onError: (error, retryInMs) => options.onError("release strays", error, retryInMs),
  });
  /** Claims whose jobs are not held yet. */
  const underWay = new Set<Promise<void>>();
  /** The last claim that the loop has waited for. */
  let last = Promise.resolve();
  /** The slow scan under way, if it has left free slots to other claims. */
  let slowScan: Promise<void> | undefined;
  let named: NamedJob[] = [];
  let claims = 0;
  let claimedJobs = 0;
  let isFinishing = false;
  let isOver = false;

  /** Beside a slow scan nothing is prefetched: prefetched jobs would take the slots that the scan has reserved. */
  const room = (): ClaimRoom =>
    slowScan === undefined
      ? options.room()
      : { ...options.room(), prefetch: 0, choices: undefined };

  const errored = (request: ClaimRequest, error: unknown, sentAtMs: number): void => {
    plan.forget(request, claimError(error, sentAtMs, monotonicMs()));
    if (isAnswerLost(error)) unanswered.add(request);
    options.onError("claim", error, pause.errored());
  };

  const take = (request: ClaimRequest, answer: ClaimAnswer, sentAtMs: number): void => {
    const nowMs = monotonicMs();
    // The server's clock may have been set meanwhile, and the rest after a scan goes by this duration.
    const tookMs = Math.min(answer.tookMs, nowMs - sentAtMs);
    plan.learn(request, { ...answer, tookMs }, nowMs);
    claimedJobs += answer.jobs.length + answer.ended.length;
    options.onClaimed(answer, sentAtMs, request);
  };

  /** Waits for the answer of a claim that has just left, and holds its jobs. */
  const hold = async (
    request: ClaimRequest,
    answered: Promise<() => ClaimAnswer>,
  ): Promise<void> => {
    const sentAtMs = monotonicMs();
    const free = options.reserve(request.free + request.prefetch);
    try {
      const read = await answered;
      pause.succeeded();
      // Parsing the answer takes a fifth of a claim's time (ADR 0011).
      if (leavesUnread(request)) await nextImmediate();
      const answer = read();
      free();
      take(request, answer, sentAtMs);
    } catch (error) {
      free();
      errored(request, error, sentAtMs);
    }
  };

  const claim = (request: ClaimRequest) => {
    const answered = options.send(request);
    const held = hold(request, answered).then(() => {
      underWay.delete(held);
      claims += 1;
      if (held === slowScan) slowScan = undefined;
      alarm.ring();
    });
    underWay.add(held);
    return { answered, held };
  };

  /** Claims the jobs that notifications have named, without the loop. Waking the loop takes half a millisecond (ADR 0007). */
  const claimNamed = (): void => {
    const jobs = named;
    named = [];
    const nowMs = monotonicMs();
    const isResting = underWay.size === 0 && nowMs >= pause.untilMs();
    const request = isResting ? plan.nextById(jobs, nowMs, room()) : undefined;
    if (request !== undefined) return void claim(request);
    for (const { queue } of jobs) plan.wake(queue);
    alarm.ring();
  };

  /** One claim, or a sleep until there is one to send. */
  const step = async (): Promise<void> => {
    const nowMs = monotonicMs();
    if (nowMs < pause.untilMs()) return alarm.sleep(pause.untilMs() - nowMs);
    const present = room();
    const request = plan.next(nowMs, present);
    if (request === undefined) return alarm.sleep(plan.nextMs(present) - nowMs);
    // A scan waits until the jobs of the last claim are held. So it never takes them for lost, however late it reaches the server.
    if (request.scan !== undefined) await last;
    const { answered, held } = claim(request);
    if (request.scan?.isSlow === true) {
      // If the scan has reserved the only free slot, prefetching goes on. Otherwise a worker with one slot would claim nothing.
      if (request.free < present.free) slowScan = held;
      return;
    }
    last = held;
    await (leavesUnread(request) ? answered.catch(() => held) : held);
  };

  return {
    async run() {
      while (!isOver && !(isFinishing && underWay.size === 0 && unanswered.isEmpty())) await step();
    },
    claimsHeld,
    wake(job) {
      if (job === undefined) {
        plan.wake();
        return alarm.ring();
      }
      named.push(job);
      // The jobs of one transaction are named in one read, and share one claim after that read.
      if (named.length === 1) queueMicrotask(claimNamed);
    },
    finish() {
      isFinishing = true;
      alarm.ring();
    },
    end() {
      isOver = true;
      alarm.ring();
    },
    claimed: () => ({ claims, jobs: claimedJobs }),
  };
}

const nextImmediate = (): Promise<void> => new Promise((resolve) => void setImmediate(resolve));

/** Whether the next claim leaves before the answer of this claim is read, whatever that answer brings. */
const leavesUnread = ({ hasBacklog, scan, goesAlone }: ClaimRequest): boolean =>
  hasBacklog && scan === undefined && goesAlone !== true;
