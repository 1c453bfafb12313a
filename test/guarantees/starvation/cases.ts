/** The table of the starvation tests: each kind of job, under each backlog, runner and pace. */
import type { Random } from "../../../tools/crash/plan/random.js";

const WATCHED_JOBS = [
  "new",
  "a retry",
  "delayed",
  "a woken sleep",
  "a woken parent",
  "a follow-up",
  "the next of an ordering key",
  "crashed once",
  "crashed twice",
] as const;

interface Backlog {
  /** The backlog's queue. The watched job is always in `main`. */
  readonly queue?: "other";
  readonly batchSize?: number;
  readonly hasQueueLimit?: true;
  /** The limit key of the nth job. The watched job has that of the first. */
  readonly limitKey?: (nth: number) => number;
}

const backlogs = {
  "in its queue": {},
  "in another queue": { queue: "other" },
  "of batches": { batchSize: 3 },
  "under a queue's limit": { hasQueueLimit: true },
  "of fixed keys": { limitKey: (nth) => nth % 20 },
  "of growing keys": { limitKey: (nth) => 500_000 + nth },
  "of falling keys": { limitKey: (nth) => 500_000 - nth },
} satisfies Record<string, Backlog>;
export const BACKLOGS: Record<keyof typeof backlogs, Backlog> = backlogs;

export const RUNNERS = {
  "one slot": { count: 1, concurrency: 1 },
  "ten slots": { count: 1, concurrency: 10 },
  "two workers": { count: 2, concurrency: 2 },
  "a drain": { count: 1, concurrency: 3 },
};

/** Quick jobs are prefetched. Between slow ones, so much time passes that each claim is a scan. */
const PACES = ["quick", "slow"] as const;

export interface Case {
  readonly watched: (typeof WATCHED_JOBS)[number];
  readonly backlog: keyof typeof BACKLOGS;
  readonly runner: keyof typeof RUNNERS;
  readonly pace: (typeof PACES)[number];
}

const keysOf = <T extends object>(table: T) => Object.keys(table) as (keyof T)[];

export const ALL_CASES: readonly Case[] = WATCHED_JOBS.flatMap((watched) =>
  keysOf(BACKLOGS).flatMap((backlog) =>
    keysOf(RUNNERS).flatMap((runner) => PACES.map((pace) => ({ watched, backlog, runner, pace }))),
  ),
);

/** Picks one case for each kind of watched job. */
export const sampleCases = (random: Random): readonly Case[] =>
  WATCHED_JOBS.map((kind) => random.pick(ALL_CASES.filter(({ watched }) => watched === kind)));

export const describeCase = ({ watched, backlog, runner, pace }: Case): string =>
  `${watched}, behind a ${pace} backlog ${backlog}, on ${runner}`;
