/** Counts the repeats, priority inversions and calls of one app, and collects its advice. */
import type { Instrumentation } from "drizzle-queue";
import type { JobKind, Scenario } from "./scenario.js";

export type Recorder = ReturnType<typeof createRecorder>;
export type Outcome = ReturnType<Recorder["outcome"]> & {
  readonly late: readonly string[] | undefined;
};

const DEFAULT_PRIORITY = 5;

interface Job {
  readonly name: string;
  readonly nth: number;
  readonly kind: JobKind;
  /** How often each step has started. A job without steps has one entry. */
  readonly starts: number[];
  finishedInCall: number;
}

/** The nth time that a call ran out of time for a job. */
interface Abort {
  readonly jobId: number;
  readonly jobName: string;
  readonly nth: number;
}

const isWatched = ({ nth, kind }: Job): boolean => nth <= (kind.watched ?? 0);
const priorityOf = ({ kind }: Job): number => kind.priority ?? DEFAULT_PRIORITY;
const mostRepeats = (jobs: readonly Job[]): number =>
  Math.max(0, ...jobs.flatMap(({ starts }) => starts.map((count) => count - 1)));

export function createRecorder({ jobs: kinds, ownSlots = {} }: Scenario) {
  const jobs: Job[] = [];
  const abortsByJobId = new Map<number, number>();
  const repeatedAborts: Abort[] = [];
  const advice: (Abort & { readonly startedLate: boolean })[] = [];
  let call = 0;
  let inversions = 0;
  /** The jobs that this call has started, until the first of them frees its slot. */
  let firstWave: Job[] | undefined;

  const find = (name: string, nths: readonly number[]): Job[] =>
    jobs.filter((job) => job.name === name && nths.includes(job.nth));
  const sharesSlots = ({ kind }: Job): boolean => !((kind.queue ?? "default") in ownSlots);

  const endFirstWave = (): void => {
    const started = firstWave?.filter(sharesSlots) ?? [];
    firstWave = undefined;
    const waiting = jobs.filter(
      (job) => job.finishedInCall === Infinity && sharesSlots(job) && !started.includes(job),
    );
    const mostUrgent = Math.min(...waiting.filter(({ kind }) => !kind.isHeldBack).map(priorityOf));
    inversions = Math.max(inversions, started.filter((job) => priorityOf(job) > mostUrgent).length);
  };

  const lastAbortOf = ({ jobId, jobName }: Omit<Abort, "nth">): Abort => ({
    jobId,
    jobName,
    nth: abortsByJobId.get(jobId) ?? 0,
  });

  const listener: Instrumentation = {
    event(event) {
      if (event.type === "job.released" && event.handOver === undefined) {
        abortsByJobId.set(event.jobId, (abortsByJobId.get(event.jobId) ?? 0) + 1);
        const abort = lastAbortOf(event);
        if (abort.nth > 1) repeatedAborts.push(abort);
      }
      if (event.type === "job.cut_off")
        advice.push({ ...lastAbortOf(event), startedLate: event.advice.includes("started late") });
    },
  };

  return {
    listener,
    /** Returns the numbers of the new jobs, which are their payloads. */
    addJobs(name: string, length: number): number[] {
      const kind = kinds[name];
      if (kind === undefined) throw new Error(`The scenario has no job named ${name}.`);
      const first = jobs.filter((job) => job.name === name).length + 1;
      const nths = Array.from({ length }, (_, index) => first + index);
      jobs.push(...nths.map((nth) => ({ name, nth, kind, starts: [], finishedInCall: Infinity })));
      return nths;
    },
    onCall(): void {
      call += 1;
      firstWave = [];
    },
    onStart(name: string, nths: readonly number[], step = 0): void {
      const started = find(name, nths);
      for (const { starts } of started) starts[step] = (starts[step] ?? 0) + 1;
      firstWave?.push(...started);
    },
    onSlotFreed: endFirstWave,
    onFinish(name: string, nths: readonly number[]): void {
      for (const job of find(name, nths)) job.finishedInCall = call;
    },
    outcome: () => ({
      /** For each watched job. Infinity if it has not finished. */
      finishedInCalls: jobs.filter(isWatched).map((job) => job.finishedInCall),
      repeats: mostRepeats(jobs.filter(isWatched)),
      otherRepeats: mostRepeats(jobs.filter((job) => !isWatched(job))),
      inversions,
      repeatedAborts,
      advice,
    }),
  };
}
