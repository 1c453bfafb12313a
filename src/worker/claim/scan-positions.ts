import type { ClaimPair, Place } from "../../queries/claim/claim-request.js";
import {
  type ClaimAnswer,
  type ClaimedJob,
  type PassedOver,
  takenInOrder,
} from "../../queries/claim/claimed-row.js";
import { STEP_TIME_BEGINS_US, STEP_TIME_US } from "../../queries/step-time.js";

/**
 * A scan position belongs to one queue and priority of a worker: up to there
 * everything has been claimed. No claim walks again over the dead entries before
 * it, which stay while an old transaction is open (ADR 0010).
 *
 * It is one process's shortcut and never a matter of correctness: what lies
 * below is found by the scans.
 *
 * It is the exact place of a job, with its id, since all jobs of a bulk enqueue are
 * due at the same microsecond: a position between two times would not move among them.
 */

/** How far behind the present a position stays: transactions that commit later than this are the scans'. */
const COMMIT_LAG_US = 1_000_000;
/** No claim is under way for longer: a position that lies further ahead of its time was told by a clock that has been set back. */
const LONGEST_US = 10_000_000;

/** Every priority, first to last. */
export const PRIORITIES = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9] as const;

/** The positions of all queues and priorities that a worker serves. */
export interface ScanPositions {
  /**
   * The pairs of the next claim: by priority, queues of equal priority one after the other.
   *
   * @param looksForSteps Whether those in step time are among them, though nobody is known to use steps.
   */
  nextPairs(looksForSteps?: boolean): readonly ClaimPair[];
  /** The same pairs, but for those in step time, always in the same order. */
  pairs(): readonly ClaimPair[];
  /** Raises positions by what a claim of `pairs` found. */
  learn(pairs: readonly ClaimPair[], answer: ClaimAnswer): void;
}

/** The jobs of a queue, with or without steps. */
interface Line {
  readonly queue: string;
  readonly isInStepTime: boolean;
}

/**
 * Creates positions that know nothing yet: the first claim looks at everything.
 *
 * @param usesSteps Whether there are jobs in step time, as far as is known.
 */
export function createScanPositions(
  queues: readonly string[],
  usesSteps: () => boolean = () => false,
): ScanPositions {
  const positions = new Map<string, Place>();
  const plain: readonly Line[] = queues.map((queue) => ({ queue, isInStepTime: false }));
  const all = plain.flatMap((line) => [line, { ...line, isInStepTime: true }]);
  /** A full scan has found a job in step time. */
  let hasFound = false;
  let first = 0;
  const pairsOf = (lines: readonly Line[]): readonly ClaimPair[] =>
    PRIORITIES.flatMap((priority) =>
      lines.map((line) => {
        const position = positions.get(keyOf(line, priority));
        return { queue: line.queue, priority, position: position ?? beginningOf(line) };
      }),
    );
  const raise = (key: string, reached: Place): void => {
    const position = positions.get(key);
    if (position === undefined || isAfter(reached, position)) positions.set(key, reached);
  };
  return {
    nextPairs(looksForSteps = false) {
      const lines = looksForSteps || hasFound || usesSteps() ? all : plain;
      first = (first + 1) % lines.length;
      return pairsOf([...lines.slice(first), ...lines.slice(0, first)]);
    },
    pairs: () => pairsOf(plain),
    learn(pairs, answer) {
      const taken = lastOfEachRun(takenInOrder(answer));
      hasFound ||= taken.some(({ place }) => isInStepTime(place));
      const giving = new Set(taken.map((job) => keyOf(lineOfJob(job), job.priority)));
      const lastGiving = pairs.findLast((pair) => giving.has(keyOf(lineOf(pair), pair.priority)));
      const tips = tipsOf(taken);
      const isSearched = isSearchedBefore(pairs, lastGiving, answer.hasScanned);
      for (const [index, pair] of pairs.entries()) {
        const line = lineOf(pair);
        const key = keyOf(line, pair.priority);
        const nowUs = nowOf(line, answer);
        if (pair.position !== null && pair.position.atUs > nowUs + LONGEST_US) {
          positions.delete(key);
          continue;
        }
        const tip = tips.get(key);
        const isDone = !answer.isFull || isSearched(pair, index);
        const present = lowest({ atUs: nowUs - COMMIT_LAG_US, id: 0 }, line, answer.passedOver);
        const reached = isDone ? present : tip === undefined ? undefined : lower(tip, present);
        if (reached !== undefined) raise(key, reached);
      }
    },
  };
}

/** Leaves out each job that the next one makes needless to look at: under a backlog, all but one of hundreds. */
const lastOfEachRun = (jobs: readonly ClaimedJob[]): readonly ClaimedJob[] =>
  jobs.filter((job, index) => !isOvertaken(job, jobs[index + 1]));

const isOvertaken = (job: ClaimedJob, next: ClaimedJob | undefined): boolean =>
  next !== undefined &&
  !next.isRecovered &&
  next.queue === job.queue &&
  next.priority === job.priority &&
  isInStepTime(next.place) === isInStepTime(job.place) &&
  isAfter(next.place, job.place);

const nowOf = (line: Line, { nowUs }: ClaimAnswer): number =>
  nowUs + (line.isInStepTime ? STEP_TIME_US : 0);

/** Whether a place is one in step time. */
const isInStepTime = ({ atUs }: Place): boolean => atUs >= STEP_TIME_BEGINS_US;

/** The jobs that a pair stands for. */
export const lineOf = ({ queue, position }: ClaimPair): Line => ({
  queue,
  isInStepTime: position !== null && isInStepTime(position),
});

/** The jobs among which a job is. */
export const lineOfJob = ({ queue, place }: ClaimedJob): Line => ({
  queue,
  isInStepTime: isInStepTime(place),
});

const beginningOf = (line: Line): Place | null =>
  line.isInStepTime ? { atUs: STEP_TIME_BEGINS_US, id: 0 } : null;

/** The same pair, from the beginning. */
export const fromBeginning = (pair: ClaimPair): ClaimPair => ({
  ...pair,
  position: beginningOf(lineOf(pair)),
});

/** Whether nothing is known yet of what a pair has. */
export const isAtBeginning = ({ position }: ClaimPair): boolean =>
  position === null || position.atUs === STEP_TIME_BEGINS_US;

/**
 * Tells which pairs were searched to their end before the last one that gave a job. A scan looks
 * before the scan positions of all queues of a priority first: of these none is known to be searched.
 */
function isSearchedBefore(
  pairs: readonly ClaimPair[],
  lastGiving: ClaimPair | undefined,
  hasScanned: boolean,
): (pair: ClaimPair, index: number) => boolean {
  if (lastGiving === undefined) return () => false;
  if (hasScanned) return ({ priority }) => priority < lastGiving.priority;
  const end = pairs.indexOf(lastGiving);
  return (_, index) => index < end;
}

/** A separator that no queue name holds. */
export const keyOf = ({ queue, isInStepTime: hasSteps }: Line, priority: number): string =>
  `${queue}\0${priority}${hasSteps ? "+" : ""}`;

/**
 * The furthest places that were claimed. Where lost jobs were taken there are often more, which
 * only scans see, and these look before the scan positions first: a lost job raises none.
 */
function tipsOf(taken: readonly ClaimedJob[]): Map<string, Place> {
  const tips = new Map<string, Place>();
  for (const job of taken) {
    if (job.isRecovered) continue;
    const key = keyOf(lineOfJob(job), job.priority);
    const tip = tips.get(key);
    if (tip === undefined || isAfter(job.place, tip)) tips.set(key, job.place);
  }
  return tips;
}

/** A job that was passed over is still to be seen by the next claim. */
const lowest = (present: Place, line: Line, passedOver: PassedOver | undefined): Place =>
  passedOver === undefined || isInStepTime(passedOver.place) !== line.isInStepTime
    ? present
    : lower(present, { atUs: passedOver.place.atUs, id: passedOver.place.id - 1 });

/** Whether `a` comes after `b`. */
export const isAfter = (a: Place, b: Place): boolean =>
  a.atUs > b.atUs || (a.atUs === b.atUs && a.id > b.id);

const lower = (a: Place, b: Place): Place => (isAfter(a, b) ? b : a);
