import {
  createTestSteps,
  type HandlerEnd,
  type HandlerWait,
  runHandler,
} from "drizzle-queue/testing";
import fc from "fast-check";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { storeOf } from "../../../../src/testing/test-steps.js";
import { anyPlan, type Plan, queue, runPlan, type Watch } from "./plans.js";

/** What happens to a run when it has sent so many statements. */
interface Trouble {
  readonly after: number;
  /** The process is gone, before the statement is carried out or after it; its worker stops; the handler throws. */
  readonly what: "crash before" | "crash after" | "stop" | "error";
}

const anyTrouble: fc.Arbitrary<Trouble> = fc.record({
  after: fc.nat(12),
  what: fc.constantFrom("crash before", "crash after", "stop", "error"),
});

const never = <T>(): Promise<T> => new Promise(() => {});

/** Sleeps that last equally long are to end at the same time. */
beforeAll(() => void vi.useFakeTimers({ toFake: ["Date"] }));
afterAll(() => void vi.useRealTimers());

/** One run, which its trouble may end. */
async function runOnce(
  plan: Plan,
  steps: ReturnType<typeof createTestSteps<typeof queue.jobs, typeof queue.messages>>,
  trouble: Trouble | undefined,
  watch: Watch,
): Promise<(HandlerEnd | HandlerWait)["kind"] | "crash" | { readonly result: unknown }> {
  const store = storeOf(steps);
  const { statements, enqueue } = store;
  let sent = 0;
  let isDead = false;
  /** After a stop or the handler's error, steps throw into what is left of the run. */
  let isOver = false;
  let begin = (_trouble: Trouble["what"]): void => undefined;
  const begun = new Promise<Trouble["what"]>((resolve) => {
    begin = resolve;
  });
  const troubled =
    <A extends unknown[], T>(send: (...values: A) => Promise<T>) =>
    async (...values: A): Promise<T> => {
      if (isDead) return never();
      sent += 1;
      if (trouble === undefined || sent !== trouble.after + 1) return send(...values);
      isDead = trouble.what.startsWith("crash");
      isOver = true;
      begin(trouble.what);
      if (trouble.what === "crash after") await send(...values);
      return isDead ? never() : send(...values);
    };
  Object.assign(store, {
    statements: {
      load: troubled(statements.load),
      // The step of jobs is written in the transaction that enqueues them.
      write: (...values: Parameters<typeof statements.write>) =>
        (values[2].kind === "jobs" ? statements.write : troubled(statements.write))(...values),
      change: troubled(statements.change),
      endWaits: troubled(statements.endWaits),
      findDeadlocked: troubled(statements.findDeadlocked),
    },
    enqueue: troubled(enqueue),
  });
  const crashed = begun.then((what) => (what.startsWith("crash") ? "crash" : never<"crash">()));
  const stopped = begun.then((what) => (what === "stop" ? ("WORKER_STOPPING" as const) : never()));
  const errored = begun.then((what) =>
    what === "error" ? Promise.reject(new Error("Trouble.")) : never<string>(),
  );
  errored.catch(() => undefined);
  const run = runHandler({
    queue,
    name: "plan",
    payload: {},
    steps,
    abort: stopped as Promise<"WORKER_STOPPING">,
    handlers: {
      plan: ({ step }) =>
        Promise.race([
          errored,
          runPlan(plan, step, {
            called: (name) => (isDead ? never() : watch.called(name)),
            came: (path, to) => isOver || watch.came(path, to),
          }),
        ]),
    },
  });
  const end = await Promise.race([run, crashed]);
  Object.assign(store, { statements, enqueue });
  if (end === "crash") return end;
  return end.kind === "done" ? { result: end.result } : end.kind;
}

/** Runs a plan to its end; what it waits for comes whenever there is nothing else to do. */
async function play(plan: Plan, troubles: readonly Trouble[] = []) {
  const steps = createTestSteps(queue);
  const faults: string[] = [];
  const ends = new Map<string, string>();
  const watch: Watch = {
    called(name) {
      if (steps.taken.some((step) => step.name === name && step.kind === "step"))
        faults.push(`${name} ran again`);
    },
    came(path, to) {
      const before = ends.get(path) ?? to;
      if (before !== to) faults.push(`${path} came to "${before}", then to "${to}"`);
      ends.set(path, to);
    },
  };
  for (let run = 0; run < 300; run += 1) {
    const end = await runOnce(plan, steps, troubles[run], watch);
    if (typeof end === "object") return { ...end, faults };
    if (end !== "wait") continue;
    const [first] = steps.waits.filter(({ dueInMs }) => dueInMs === null);
    const next = Math.min(...steps.waits.map(({ dueInMs }) => dueInMs ?? Number.POSITIVE_INFINITY));
    if (first?.kind === "jobs") steps.endJob("other", 0);
    else if (first !== undefined) steps.send("word", "key", 0);
    else if (next > 0) steps.pass({ seconds: next / 1_000 });
  }
  throw new Error(`It does not end. Waits: ${JSON.stringify(steps.waits)}`);
}

test("any handler and each part of it comes to one end, whatever happens to its runs, and no recorded step runs again", async () => {
  await fc.assert(
    fc.asyncProperty(anyPlan, fc.array(anyTrouble, { maxLength: 8 }), async (plan, troubles) => {
      const undisturbed = await play(plan);
      expect(undisturbed.faults).toEqual([]);
      expect(await play(plan, troubles)).toEqual(undisturbed);
    }),
    { numRuns: 100, seed: 1 },
  );
}, 60_000);
