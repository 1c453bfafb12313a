import { createHash } from "node:crypto";
import { StepFailedError } from "drizzle-queue";
import type { HandlerFor } from "drizzle-queue/worker";
import type { LimitFunction } from "p-limit";
import type { LeafNode, Plan, queue, StepNode } from "./handler-generator.js";

type Context = Parameters<HandlerFor<typeof queue, "plan", never>>[0];

/** Hooks through which a test observes and controls one run of a generated handler. */
export interface PlanHooks {
  readonly limit: LimitFunction;
  /** Whether the handler should sleep briefly before the plan node at `path`. */
  shouldSleepBefore(path: string): boolean;
  /**
   * Called when the handler calls a step. The returned callback runs when the step's function
   * starts.
   */
  onStep(name: string): () => Promise<void> | void;
  /** Called when the handler catches the named step's error. */
  onCaught(name: string): void;
  /** Acquires a simulated resource, and returns the function that releases it. */
  acquire(): () => void;
  /** Sends the message with this key, at most once. */
  send(key: string): void;
  /** Called with the result of the plan node at `path`. */
  onResult(path: string, result: string): void;
}

const turns = async (count: number): Promise<void> => {
  for (let turn = 0; turn < count; turn += 1) await new Promise(setImmediate);
};

/**
 * Adds deterministic jitter, which keeps deadlines far enough apart that injected sleeps and
 * backoffs cannot change a race's winner.
 */
const withJitter = (days: number, path: string) => ({
  days,
  seconds: createHash("md5").update(path).digest().readUInt16BE(),
});
const isLeaf = (plan: Plan): plan is LeafNode =>
  !["of", "runners", "between", "body"].some((parts) => parts in plan);
const NEVER = { days: 3_000 };

/**
 * Executes a plan until every node has finished, including the losers of `Promise.race`.
 *
 * @returns A string that describes the branches taken and their results.
 */
export async function runPlan(rootPlan: Plan, context: Context, hooks: PlanHooks): Promise<string> {
  const { step, signal, defer } = context;
  const pendingNodes: Promise<unknown>[] = [];

  const runEffectStep = (name: string, work: () => Promise<string> | string, as = name) => {
    const begin = hooks.onStep(as);
    return step(name, async () => {
      await begin();
      return work();
    });
  };

  const withResource = async (name: string, runStep: () => Promise<string>): Promise<string> => {
    const release = hooks.acquire();
    try {
      return await runStep();
    } catch (error) {
      if (Object(error).code === "NO") hooks.onCaught(name);
      throw error;
    } finally {
      release();
    }
  };

  const runStepNode = (
    { is, turns: count, isLimited }: StepNode,
    path: string,
  ): Promise<string> => {
    const work = async (): Promise<string> => {
      await turns(count);
      if (is === "error") throw Object.assign(new Error(`${path} failed`), { code: "NO" });
      return is === "stream" && signal.aborted ? "half" : path;
    };
    const runStep = () => withResource(path, () => runEffectStep(path, work));
    return isLimited ? hooks.limit(runStep) : runStep();
  };

  const runRetriedStep = async (failures: number, path: string): Promise<string> => {
    const begin = hooks.onStep(path);
    const options = { maxAttempts: 3, backoff: { seconds: 0.001 } };
    try {
      return await step(
        path,
        async (_key, { attempt }) => {
          await begin();
          if (attempt <= failures) throw new Error(`try ${attempt} failed`);
          return `try ${attempt}`;
        },
        options,
      );
    } catch (error) {
      if (error instanceof StepFailedError) hooks.onCaught(path);
      throw error;
    }
  };

  const sleep = (name: string, days: number) =>
    step.sleep(name, withJitter(days, name)).then(() => `slept ${days}`);
  const send = (name: string, ...keys: string[]) =>
    runEffectStep(name, () => keys.map((key) => hooks.send(key)).join());

  const raceTwoMessages = async (path: string): Promise<string> => {
    const [a, b] = [`${path} a`, `${path} b`];
    await send(path, a, b);
    const first = await step.race(
      [a, b].map((key) => step.waitFor("word", key, NEVER).then(() => key)),
    );
    return `${first}, then ${await step.waitFor("word", b, { as: path, ...NEVER })}`;
  };

  const reminders = async (rounds: number, path: string): Promise<string> => {
    const reply = step.waitFor("word", path, NEVER);
    for (let round = 0; ; round += 1) {
      if (round === rounds) await send(path, path);
      const first = await step.race([reply, sleep(`${path}.${round}`, 1)]);
      if (typeof first !== "string") return `${first} in round ${round}`;
      await runEffectStep(`${path}.${round}`, () => "reminded");
    }
  };

  const loop = async (failures: number, between: Plan, path: string): Promise<string> => {
    for (let round = 0; ; round += 1) {
      const as = `${path}#${round}`;
      const work = () =>
        round < failures
          ? Promise.reject(Object.assign(new Error("Not yet."), { code: "NO" }))
          : `round ${round}`;
      try {
        return await withResource(as, () => runEffectStep(path, work, as));
      } catch (error) {
        if (String(error) !== "Error: Not yet.") throw error;
        await runNode(between, `${path}.${round}`);
      }
    }
  };

  // oxlint-disable-next-line complexity -- One case for each kind.
  const runLeaf = async (leaf: LeafNode, path: string): Promise<string> => {
    switch (leaf.is) {
      case "tries":
        return runRetriedStep(leaf.failures, path);
      case "sleep":
        return sleep(path, leaf.days);
      case "message":
        return `heard ${await step.waitFor("word", "key", { as: path })}`;
      case "job":
        return `got ${await step.job("other", {}, { as: path })}`;
      case "failed job":
        return step.job("plan", {}, { as: path });
      case "first":
        return step.race([
          step.waitFor("word", path, NEVER).then(String),
          ...leaf.days.map((days) => sleep(`${path}.${days}`, days)),
          ...(leaf.hasStep ? [runEffectStep(path, () => "step")] : []),
        ]);
      case "both":
        return raceTwoMessages(path);
      case "reminders":
        return reminders(leaf.rounds, path);
      case "step":
      case "stream":
      case "error":
        return runStepNode(leaf, path);
    }
  };

  /** Omits the ids of child jobs, which depend on the enqueue order. */
  const describeError = (error: unknown): string =>
    `${String(error).replace(/Job \d+/, "Job")} (${(error as { code?: string }).code})`;

  const evaluateNode = async (plan: Plan, path: string): Promise<string> => {
    if (isLeaf(plan)) return runLeaf(plan, path);
    const runChild = (node: Plan, at: number | string) => runNode(node, `${path}.${at}`);
    switch (plan.is) {
      case "sequence": {
        const results: string[] = [];
        for (const [at, node] of plan.of.entries()) results.push(await runChild(node, at));
        return results.join(", ");
      }
      case "all":
        return `[${(await Promise.all(plan.of.map(runChild))).join(" & ")}]`;
      case "settled": {
        const results = await Promise.allSettled(plan.of.map(runChild));
        return `<${results.map((result) => (result.status === "fulfilled" ? result.value : describeError(result.reason))).join(" & ")}>`;
      }
      case "race": {
        const runners = plan.runners.map(async ({ days, next }, at) =>
          [await sleep(`${path}.${at}`, days), await runChild(next, `${at}.next`)].join(": "),
        );
        pendingNodes.push(...runners);
        return Promise.race(runners);
      }
      case "loop":
        return loop(plan.failures, plan.between, path);
      case "try":
        defer(hooks.acquire());
        try {
          return await runChild(plan.body, "body");
        } catch (error) {
          return `${describeError(error)}, so ${await runChild(plan.rescue, "rescue")}`;
        } finally {
          await runChild(plan.last, "last");
        }
    }
  };

  function runNode(plan: Plan, path: string): Promise<string> {
    const running = (async () => {
      if (hooks.shouldSleepBefore(path)) await step.sleep(`nap ${path}`, { seconds: 0.001 });
      const result = await evaluateNode(plan, path);
      // After a step's original error, the run ends at the next step, whose rejection may be caught.
      if (!result.includes("RUN_ENDED")) hooks.onResult(path, result);
      return result;
    })();
    pendingNodes.push(running);
    return running;
  }

  const result = await runNode(rootPlan, "plan");
  while (pendingNodes.length > 0) await Promise.allSettled(pendingNodes.splice(0));
  // If a wait were still open, the job would suspend during this await.
  await turns(5);
  return result;
}
