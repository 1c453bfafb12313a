/**
 * A child process that loads one queue library and serves the benchmark's RPC calls. A separate
 * process isolates the library's CPU time and memory.
 */
import process from "node:process";
import { clockMs } from "./clock.js";
import type { Contender, ContenderOptions } from "./contender.js";
import { serve } from "./serve.js";

/** The RPC methods that the benchmark calls on the child process. */
export interface ChildRpc {
  install(): Promise<void>;
  seed(count: number): Promise<void>;
  /** Like `seed`, but numbers the jobs starting at `from`. */
  seedFrom(task: { readonly count: number; readonly from: number }): Promise<void>;
  drain(task: DrainTask): Promise<DrainResult>;
  /** Runs jobs until the process exits. `handled` and `startedAt` report progress. */
  work(task: WorkTask): Promise<void>;
  handled(): Promise<number>;
  /** Start times on the machine-wide monotonic clock, indexed by job number. */
  startedAt(): Promise<readonly (number | null)[]>;
  /** Enqueues jobs at approximately the requested rate. */
  produce(task: ProduceTask): Promise<readonly EnqueueTimes[]>;
  /** Enqueues for `forMs` from `clients` concurrent loops, each with one call in flight. */
  enqueueFor(task: { readonly clients: number; readonly forMs: number }): Promise<TimedCount>;
  enqueueKind(task: { readonly kind: string; readonly count: number }): Promise<void>;
  /** Runs the due jobs as a serverless function does. */
  invoke(task: InvokeTask): Promise<Invocation>;
  /** Closes the app that `invoke` has opened, if any. */
  closeNew(): Promise<void>;
  usage(): Promise<ResourceUsage>;
  stop(): Promise<void>;
}

export interface InvokeTask {
  /** Opens the app and its pool again. */
  readonly isNew: boolean;
  readonly jobs: number;
  /** How long each handler waits before it writes. */
  readonly handlerMs?: number;
}

/** Timestamps of one serverless call, in milliseconds on the machine-wide monotonic clock. */
export interface Invocation {
  readonly calledAt: number;
  /** One for each handler, in order. */
  readonly startedAt: readonly number[];
  readonly returnedAt: number;
}

export interface WorkTask {
  readonly handlerMs: number;
  /** Spreads the handlers' times over ±50 %. Otherwise jobs that start together also end together. */
  readonly isSpread?: boolean;
}

export interface DrainTask {
  readonly jobs: number;
  /**
   * Number of warm-up jobs. Timing starts after them, or at most one second after the first job.
   */
  readonly warmUp: number;
  /** Time limit. If it is reached, the rate is computed from the jobs completed so far. */
  readonly capMs: number;
}

export interface ProduceTask {
  readonly count: number;
  /** The number of the first job. Defaults to 0. */
  readonly first?: number;
  readonly perSecond: number;
  /** Enqueues at fixed intervals instead of random ones. */
  readonly isEvenlySpaced?: boolean;
  /** Delays each commit by a random time between 5 ms and this value. */
  readonly openMs?: number;
}

/** Timestamps of one enqueue, in milliseconds on the machine-wide monotonic clock. */
export interface EnqueueTimes {
  readonly calledAt: number;
  readonly committedAt: number;
}

export interface TimedCount {
  readonly count: number;
  readonly elapsedMs: number;
  readonly nodeCpuMs: number;
}

export interface DrainResult {
  /** Number of handler calls. It exceeds the job count if jobs ran twice. */
  readonly handled: number;
  /** Number of handler calls after the warm-up. */
  readonly measured: number;
  readonly distinct: number;
  readonly isComplete: boolean;
  /** Time from the end of the warm-up until all jobs were settled or the time limit was reached. */
  readonly elapsedMs: number;
  readonly nodeCpuMs: number;
}

export interface ResourceUsage {
  readonly cpuMs: number;
}

const [modulePath = "", options = "{}"] = process.argv.slice(2);
const { open } = (await import(modulePath)) as { open(options: ContenderOptions): Contender };
const contender = open(JSON.parse(options));

const cpuMs = (): number => {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1_000;
};

async function drain({ jobs, warmUp, capMs }: DrainTask): Promise<DrainResult> {
  const hasRun = new Uint8Array(jobs);
  let handled = 0;
  let firstMs = 0;
  let warm: { readonly ms: number; readonly cpuMs: number; readonly handled: number } | undefined;
  let finish = (): void => {};
  const finished = new Promise<void>((resolve) => {
    finish = resolve;
  });
  const startClock = (): void => {
    warm = { ms: performance.now(), cpuMs: cpuMs(), handled };
    process.send?.({ event: "warm" });
  };
  const count = (number: number): void => {
    if (firstMs === 0) firstMs = performance.now();
    if (warm === undefined && (handled >= warmUp || performance.now() - firstMs > 1_000))
      startClock();
    hasRun[number] = 1;
    handled += 1;
    if (handled >= jobs) finish();
  };
  const cap = setTimeout(finish, capMs);
  await contender.start(count);
  if (warmUp === 0 && warm === undefined) startClock();
  await finished;
  clearTimeout(cap);
  const isComplete = handled >= jobs;
  // Wait for the last completions to reach the database.
  while (isComplete && (await contender.isUnfinished()))
    await new Promise((resolve) => setTimeout(resolve, 2));
  const { ms, cpuMs: warmCpuMs, handled: before } = warm ?? { ms: 0, cpuMs: 0, handled: 0 };
  const result = {
    handled,
    measured: handled - before,
    isComplete,
    elapsedMs: performance.now() - ms,
    nodeCpuMs: cpuMs() - warmCpuMs,
  };
  return { ...result, distinct: hasRun.reduce((sum, one) => sum + one, 0) };
}

const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

async function timed(run: () => Promise<number>): Promise<TimedCount> {
  const [startedAtMs, beganCpuMs] = [performance.now(), cpuMs()];
  const count = await run();
  return { count, elapsedMs: performance.now() - startedAtMs, nodeCpuMs: cpuMs() - beganCpuMs };
}

/**
 * Enqueues with Poisson arrivals by default, since fixed intervals could align with the polling.
 */
async function produce(task: ProduceTask): Promise<EnqueueTimes[]> {
  const { count, first = 0, perSecond, openMs } = task;
  const { enqueue, enqueueLate } = contender;
  if (enqueue === undefined) throw new Error("This contender cannot enqueue single jobs.");
  const startedAtMs = clockMs();
  let nextMs = 0;
  const enqueueOne = async (number: number): Promise<EnqueueTimes> => {
    const calledAt = clockMs();
    if (openMs === undefined) await enqueue(number);
    else await enqueueLate?.(number, 5 + Math.random() * (openMs - 5));
    return { calledAt, committedAt: clockMs() };
  };
  const enqueues: Promise<EnqueueTimes>[] = [];
  for (let number = 0; number < count; number += 1) {
    nextMs += ((task.isEvenlySpaced ? 1 : -Math.log(1 - Math.random())) * 1_000) / perSecond;
    const waitMs = startedAtMs + nextMs - clockMs();
    if (waitMs > 0.5) await sleep(waitMs);
    enqueues.push(enqueueOne(first + number));
  }
  return Promise.all(enqueues);
}

let newContender: Contender | undefined;

async function invoke({ isNew, jobs, handlerMs = 0 }: InvokeTask): Promise<Invocation> {
  const calledAt = clockMs();
  newContender = isNew ? open(JSON.parse(options)) : undefined;
  const starts = await (newContender ?? contender).runDue?.(jobs, handlerMs);
  if (starts === undefined) throw new Error("This contender cannot run without a worker.");
  return { calledAt, startedAt: starts, returnedAt: clockMs() };
}

/** The fractions of its multiples cover 0 to 1 evenly, and are the same for every library. */
const GOLDEN_RATIO = (1 + Math.sqrt(5)) / 2;

const startedAt: number[] = [];
let handledCount = 0;

const calls: ChildRpc = {
  install: () => contender.install(),
  seed: (count) => contender.seed(count),
  seedFrom: ({ count, from }) => contender.seed(count, from),
  drain,
  async work({ handlerMs, isSpread }) {
    await contender.start((number) => {
      startedAt[number] = clockMs();
      handledCount += 1;
      if (handlerMs === 0) return undefined;
      return sleep(handlerMs * (isSpread ? 0.5 + ((number * GOLDEN_RATIO) % 1) : 1));
    });
  },
  handled: async () => handledCount,
  startedAt: async () => startedAt,
  produce,
  enqueueFor: ({ clients, forMs }) =>
    timed(async () => {
      const untilMs = performance.now() + forMs;
      let count = 0;
      const client = async (): Promise<void> => {
        while (performance.now() < untilMs) {
          count += 1;
          await contender.enqueue?.(count);
        }
      };
      await Promise.all(Array.from({ length: clients }, client));
      return count;
    }),
  enqueueKind: async ({ kind, count }) => contender.enqueueKind?.(kind, count),
  invoke,
  closeNew: async () => newContender?.stop(),
  usage: async () => ({ cpuMs: cpuMs() }),
  stop: () => contender.stop(),
};

serve(calls);
