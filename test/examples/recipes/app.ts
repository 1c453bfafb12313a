/** Runs the files of examples/recipes unchanged. Tests mock their `db.js` with this module. */
import { setTimeout as sleep } from "node:timers/promises";
import { createDrain } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import { expect, onTestFinished } from "vitest";
import { type AppDatabase, DRIVERS } from "../../support/drivers.js";
import { expireLeasesAfterKill } from "../../support/expire-leases.js";
import type { Fixture } from "../../support/fixture.js";
import { quickSingleAttempts } from "../../support/longest-run.js";
import { spawnWorkerProcess } from "../../support/worker-process.js";

export type Runner = "worker" | "drain";
export type RunOptions = Pick<Parameters<typeof createDrain>[0], "queue" | "db" | "handlers">;

export const RUNNERS: readonly Runner[] = ["worker", "drain"];
/** A recipe's own queries depend on the driver but not on the runner, so each driver gets one. */
export const SETUPS = DRIVERS.map((driver, index) => ({
  ...driver,
  runner: RUNNERS[index] ?? "worker",
}));

export let db: Fixture["db"];

export function useDatabase(app: AppDatabase | Fixture): void {
  db = app.db as Fixture["db"];
}

/** Runs a worker, or one drain call after another, until the test ends or calls the result. */
export async function start(runner: Runner, recipe: object): Promise<() => Promise<void>> {
  const options = { instrumentation: [], ...(recipe as RunOptions), db };
  if (runner === "worker") {
    const worker = createWorker({ ...options, pollInterval: { milliseconds: 100 } });
    await worker.start();
    return async () => void (await worker.stop());
  }
  const drain = createDrain({
    ...options,
    longestRun: quickSingleAttempts(options.queue),
    maxDuration: { minutes: 5 },
  });
  const stopped = new AbortController();
  const calls = (async () => {
    while (!stopped.signal.aborted) await drain.now().then(() => sleep(30));
  })();
  const stop = (): Promise<void> => (stopped.abort(), calls);
  onTestFinished(stop);
  return stop;
}

/** Kills a recipe's process at the point that process.ts chooses, and returns what it printed. */
export async function crash(
  runner: Runner,
  recipe: string,
  fixture: Fixture,
  ...args: string[]
): Promise<unknown[]> {
  const child = spawnWorkerProcess(new URL("./process.ts", import.meta.url), {
    args: [runner, recipe, ...args],
    env: { DATABASE_URL: fixture.url },
  });
  await child.waitFor("stuck");
  child.kill("SIGKILL");
  await child.exit;
  expect(await expireLeasesAfterKill(fixture.pool)).toBeGreaterThan(0);
  return child.messages.filter(({ type }) => type === "output").map((message) => message["line"]);
}
