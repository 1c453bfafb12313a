/** Runs a recipe in a worker that hangs at one point, so that the test can kill it there. */
import process from "node:process";
import { createWorker } from "drizzle-queue/worker";
import { db } from "../../../examples/recipes/db.js";
import { report } from "../../support/report.js";
import type { RunOptions } from "./app.js";

const recipes = {
  album: () => import("../../../examples/recipes/album.js"),
  crawl: () => import("../../../examples/recipes/crawl.js"),
  digest: () => import("../../../examples/recipes/digest.js"),
  holds: () => import("../../../examples/recipes/holds.js"),
  place: () => import("../../../examples/recipes/place-in-queue.js"),
  reminder: () => import("../../../examples/recipes/reminder.js"),
  sharedLimit: () => import("../../../examples/recipes/shared-limit.js"),
  twoLimits: () => import("../../../examples/recipes/two-limits.js"),
};
export type RecipeName = keyof typeof recipes;

function hang(...args: unknown[]): Promise<never> {
  report({ type: "stuck", args });
  return new Promise(() => {});
}

interface Arguments {
  readonly payload: unknown;
  readonly signal: AbortSignal;
  commit(write: (tx: unknown) => Promise<unknown>): Promise<unknown>;
}

const [name, point, target = ""] = process.argv.slice(2);
const recipe = await recipes[name as RecipeName]();
const handlers: Record<string, unknown> = { ...recipe.handlers };
const handler = handlers[target] as (args: Arguments) => unknown;
if (point === "service") Object.assign(recipe.services, { [target]: hang });
else
  handlers[target] = ({ payload, signal, commit }: Arguments) =>
    handler({ payload, signal, commit: (write) => commit((tx) => write(tx).then(() => hang())) });

const options = { queue: recipe.queue, handlers, db } as unknown as RunOptions;
if ("createHoldingWorker" in recipe) await recipe.createHoldingWorker().start();
else await createWorker({ ...options, instrumentation: [] }).start();
