/** Checks that work repeats only if the model's script causes it. It watches only the handlers. */
import type { App } from "./app.js";

type Handler = (context: never) => unknown;

interface Run {
  readonly job: { readonly id: number; readonly name: string };
}

/** How often each function may wait for a child, a message or a time, and then start again. */
const WAITS: Readonly<Record<string, number>> = {
  order: 2,
  transfer: 1,
  answer: 1,
  fanOut: 1,
  import: 1,
};

function isScripted({ library }: App, name: string, error: unknown): boolean {
  const { FailJob, JobFailedError, SnoozeJob } = library.queue;
  if ([FailJob, JobFailedError, SnoozeJob].some((kind) => error instanceof kind)) return true;
  const { code, cause, message } = Object(error);
  // A relay opens its own SERIALIZABLE transaction, and crossed transfers wait for each other.
  // The script cancels answers and refreshes, which may be running by then.
  const cancelled = { answer: "JOB_CANCELLED", refresh: "JOB_CANCELLED" };
  const expected = { relay: "40001", transfer: "STEP_MISUSED", ...cancelled }[name];
  if (expected !== undefined && [code, cause?.code].includes(expected)) return true;
  return /hiccups|is broken/.test(message);
}

/** Returns the app's handlers, which now report each start and error that has no scripted cause. */
export function watchForRepeats(app: App): App["handlers"] {
  const { ledger, handlers } = app;
  const startsLeft = new Map<number, number>();
  const count = ({ job: { id, name } }: Run, change: number): void => {
    const left = (startsLeft.get(id) ?? 1 + (WAITS[name] ?? 0)) + change;
    startsLeft.set(id, left);
    ledger.check("nothing repeats without a cause", left >= 0, `${name} ${id} started again`);
  };
  const watch =
    (name: string, handler: Handler) =>
    async (context: Run | { readonly jobs: readonly Run[] }): Promise<unknown> => {
      const runs = "jobs" in context ? context.jobs : [context];
      for (const run of runs) count(run, -1);
      try {
        return await handler(context as never);
      } catch (error) {
        const message = `${name} threw ${String(error)}`;
        ledger.check("nothing repeats without a cause", isScripted(app, name, error), message);
        for (const run of runs) count(run, 1);
        throw error;
      }
    };
  const watched = Object.entries<Handler | { readonly run: Handler }>(handlers).map(
    ([name, handler]) => [
      name,
      typeof handler === "function"
        ? watch(name, handler)
        : { ...handler, run: watch(name, handler.run) },
    ],
  );
  return Object.fromEntries(watched) as App["handlers"];
}

/** Exempts `cancelsRunning`, whose commit rolls back while a newer enqueue is open. */
export function checkCallbacks({ ledger }: App): void {
  const answers = ledger.enqueued.filter(({ name }) => name === "answer");
  const repeated = ledger.effectCalls
    .filter((effect, nth, all) => all.indexOf(effect) < nth)
    .filter((effect) => !answers.some(({ ref }) => effect.startsWith(`${ref}:`)));
  ledger.check("nothing repeats without a cause", repeated.length === 0, repeated.join());
}
