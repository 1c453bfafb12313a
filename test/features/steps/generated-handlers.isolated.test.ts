// Needs its own process. A simulated crash leaves a `runHandler` call pending forever, and the test
// kit restores the global `Date` only when no call is pending.
import process from "node:process";
import { type AbortCode, createTestSteps, runHandler } from "drizzle-queue/testing";
import fc from "fast-check";
import pLimit from "p-limit";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { getStepStore } from "../../../src/testing/steps/test-steps.js";
import { type Plan, planArbitrary, queue } from "./handler-generator.js";
import { type PlanHooks, runPlan } from "./run-generated-handler.js";

/**
 * Faults that can be injected at each step statement and at the start of each step function:
 *
 * - The process crashes, before or after the operation.
 * - The attempt is aborted.
 * - The handler throws outside any step.
 */
const FAULTS = [
  "crash before",
  "crash after",
  "WORKER_STOPPING",
  "ATTEMPT_TIMED_OUT",
  "own error",
] as const;
type Fault = (typeof FAULTS)[number];

interface FaultSchedule {
  /** The fault for each injection point. Points are numbered across all runs of the job. */
  readonly injectedFaults: ReadonlyMap<number, Fault>;
  /** Paths of the plan nodes before which the handler sleeps, to force a replay. */
  readonly sleepPaths: ReadonlySet<string>;
}

const never = <T>(): Promise<T> => new Promise(() => {});

/** Freeze the clock, so that only `steps.pass` advances time. */
beforeAll(() => void vi.useFakeTimers({ toFake: ["Date"] }));
afterAll(() => void vi.useRealTimers());

/** Runs one job to completion under injected faults, and collects invariant violations. */
class Simulation {
  readonly steps = createTestSteps(queue);
  readonly faults: string[] = [];
  /** The result of each plan node, by path. */
  readonly ends = new Map<string, string>();
  readonly effects = new Set<string>();
  readonly paths = new Set<string>();
  points = 0;
  readonly #plan: Plan;
  readonly #schedule: FaultSchedule;
  /**
   * Steps whose error counts as handled, because the handler then started another step or
   * suspended.
   */
  readonly #handled = new Set<string>();
  readonly #sent = new Set<string>();
  /** Steps that reran although their error was handled. */
  readonly #ranAgain: string[] = [];
  #limit = pLimit(2);

  constructor(plan: Plan, schedule: Partial<FaultSchedule> = {}) {
    this.#plan = plan;
    this.#schedule = { injectedFaults: new Map(), sleepPaths: new Set(), ...schedule };
  }

  /** Runs the job until it is done, resolving one wait each time it suspends. */
  async play() {
    for (let run = 0; run < 500; run += 1) {
      const end = await this.#run();
      if (end?.kind === "fail") throw end.error;
      if (end?.kind === "wait") this.#endWait();
      if (end?.kind !== "done") continue;
      const { faults, ends, effects, steps } = this;
      return {
        result: end.result,
        faults: [...faults, ...this.#ranAgain],
        ends,
        effects,
        open: steps.waits,
      };
    }
    throw new Error(`It does not end. Waits: ${JSON.stringify(this.steps.waits)}`);
  }

  #endWait(): void {
    const { steps } = this;
    const nextMs = Math.min(...steps.waits.map(({ dueInMs }) => dueInMs ?? Infinity));
    const child = steps.jobs.find(({ status }) => status === "open");
    if (child?.name === "other") steps.endJob("other", 0);
    else if (child !== undefined) steps.failJob("plan", "No.");
    else if (steps.waits.some(({ dueInMs }) => dueInMs === null)) steps.send("word", "key", 0);
    else if (nextMs > 0) steps.pass({ seconds: nextMs / 1_000 });
  }

  /** Runs the handler once. Returns undefined after a simulated crash. */
  async #run() {
    const store = getStepStore(this.steps);
    const { statements, enqueue } = store;
    const caught: string[] = [];
    const lateResults = new Map<string, string>();
    let fault: Fault | undefined;
    let openResources = 0;
    let signalFault = (_fault: Fault): void => undefined;
    const faultInjected = new Promise<Fault>((resolve) => {
      signalFault = resolve;
    });
    const onFault = (matches: (faultKind: Fault) => boolean) =>
      faultInjected.then((faultKind) => (matches(faultKind) ? faultKind : never<Fault>()));
    const isDead = () => fault?.startsWith("crash") === true;
    const withFaultPoint =
      <A extends unknown[], T>(act: (...values: A) => Promise<T>) =>
      async (...values: A): Promise<T> => {
        if (isDead()) return never();
        const now = this.#schedule.injectedFaults.get(this.points++);
        if (now === undefined || fault !== undefined) return act(...values);
        fault = now;
        signalFault(now);
        if (now === "crash after") await act(...values);
        return isDead() ? never() : act(...values);
      };
    const faultyStatements = Object.entries(statements).map(([name, send]) => [
      name,
      withFaultPoint(send),
    ]);
    const writeInTransaction: typeof statements.writeInTransaction = (...values) =>
      // A child step is written in the children's enqueue transaction, so it is not a separate
      // fault point.
      (values[1].step.kind === "jobs"
        ? statements.writeInTransaction
        : withFaultPoint(statements.writeInTransaction))(...values);
    Object.assign(store, {
      statements: { ...Object.fromEntries(faultyStatements), writeInTransaction },
      enqueue: withFaultPoint(enqueue),
    });
    const hooks: PlanHooks = {
      limit: this.#limit,
      shouldSleepBefore: (path) => this.paths.add(path) && this.#schedule.sleepPaths.has(path),
      onStep: (name) => {
        const before = [...caught];
        return withFaultPoint(async () => this.#onStepCalled(name, before));
      },
      // Ignore errors after a fault: the remaining steps throw only because the run is ending.
      onCaught: (name) => void (fault === undefined && caught.push(name)),
      onResult: (path, to) =>
        fault === undefined ? this.#onNodeResult(path, to) : void lateResults.set(path, to),
      acquire() {
        openResources += 1;
        return () => void (openResources -= 1);
      },
      send: (key) => {
        if (!this.#sent.has(key)) this.steps.send("word", key, 1);
        this.#sent.add(key);
      },
    };
    const run = runHandler({
      queue,
      name: "plan",
      payload: {},
      steps: this.steps,
      abort: onFault((faultKind) => faultKind === faultKind.toUpperCase()) as Promise<AbortCode>,
      handlers: {
        plan: (context) => {
          // One attempt calls the handler again after a step's last error.
          caught.length = 0;
          return Promise.race([
            onFault((faultKind) => faultKind === "own error").then(() =>
              Promise.reject(new Error("Own.")),
            ),
            runPlan(this.#plan, context, hooks),
          ]);
        },
      },
    });
    const end = await Promise.race([run, onFault(isDead).then(() => undefined)]);
    Object.assign(store, { statements, enqueue });
    if (end === undefined) {
      this.#limit = pLimit(2);
      return end;
    }
    await this.#checkCleanup(() => openResources);
    if (end.kind === "done") for (const [path, to] of lateResults) this.#onNodeResult(path, to);
    if (end.kind === "wait") for (const name of caught) this.#handled.add(name);
    for (const { type, step } of end.warnings ?? [])
      if (type !== "step.repeated") this.faults.push(`${type} ${step}`);
    return end;
  }

  /**
   * Checks that every `finally` around a step and every `defer` has run, and the limiter is idle.
   */
  async #checkCleanup(openResources: () => number): Promise<void> {
    const countUnreleased = () =>
      openResources() + this.#limit.activeCount + this.#limit.pendingCount;
    for (let turn = 0; turn < 100 && countUnreleased() > 0; turn += 1)
      await new Promise(setImmediate);
    if (countUnreleased() > 0) this.faults.push("something is still held");
  }

  #onStepCalled(name: string, caughtBefore: readonly string[]): void {
    const isRecorded = this.steps.taken.some((step) => step.name === name && step.kind === "step");
    if (isRecorded) this.faults.push(`${name} ran again after its record`);
    if (this.#handled.has(name)) this.#ranAgain.push(name);
    for (const earlier of caughtBefore) this.#handled.add(earlier);
    this.effects.add(name);
  }

  #onNodeResult(path: string, to: string): void {
    const before = this.ends.get(path) ?? to;
    if (before !== to) this.faults.push(`${path} came to "${before}", then to "${to}"`);
    this.ends.set(path, to);
  }
}

/** `TEST_SEED=7 PLAN_TIMES=20` generates different handlers, and 20 times as many. */
const settings = (numRuns: number) => ({
  numRuns: numRuns * Number(process.env["PLAN_TIMES"] ?? 1),
});
const TIMEOUT_MS = 120_000 * Number(process.env["PLAN_TIMES"] ?? 1);

type SimulationResult = Awaited<ReturnType<Simulation["play"]>>;

async function runWithoutFaults(plan: Plan) {
  const simulation = new Simulation(plan);
  const end = await simulation.play();
  expect(end).toMatchObject({ faults: [], open: [] });
  return { end, points: simulation.points, paths: [...simulation.paths] };
}

/** Runs the plan with faults, and returns the actual and the expected outcome. */
async function runWithFaults(plan: Plan, schedule: Partial<FaultSchedule>, end: SimulationResult) {
  const actual = await new Simulation(plan, schedule).play();
  return { actual: { ...actual, schedule }, expected: { ...end, schedule } };
}

test(
  "a random handler has the same outcome with and without any single injected fault",
  async () => {
    const property = fc.asyncProperty(planArbitrary, async (plan) => {
      const { end, points, paths } = await runWithoutFaults(plan);
      fc.pre(points <= 30);
      const sleepPaths = paths.map((path) => ({ sleepPaths: new Set([path]) }));
      const injectedFaults = Array.from({ length: points }, (_, at) =>
        FAULTS.map((faultKind) => ({ injectedFaults: new Map([[at, faultKind]]) })),
      );
      for (const schedule of [...sleepPaths, ...injectedFaults.flat()]) {
        const { actual, expected } = await runWithFaults(plan, schedule, end);
        expect(actual).toEqual(expected);
      }
    });
    await fc.assert(property, settings(6));
  },
  TIMEOUT_MS,
);

test(
  "a large random handler has the same outcome with and without injected faults",
  async () => {
    const injectedFaults = fc.array(fc.tuple(fc.nat(), fc.constantFrom(...FAULTS)), {
      maxLength: 10,
    });
    const property = fc.asyncProperty(
      planArbitrary,
      injectedFaults,
      fc.array(fc.nat()),
      async (plan, faultEntries, sleepPaths) => {
        const { end, points, paths } = await runWithoutFaults(plan);
        const schedule = {
          injectedFaults: new Map(
            faultEntries.map(([at, faultKind]) => [at % (points + 1), faultKind]),
          ),
          sleepPaths: new Set(sleepPaths.flatMap((at) => paths[at % paths.length] ?? [])),
        };
        const { actual, expected } = await runWithFaults(plan, schedule, end);
        expect(actual).toEqual(expected);
      },
    );
    await fc.assert(property, settings(40));
  },
  TIMEOUT_MS,
);
