/** Runs a recipe on competing workers, and kills a real worker process in the middle of it. */
import { createWorker, type Worker } from "drizzle-queue/worker";
import { expect } from "vitest";
import { expireLeasesAfterKill } from "../../support/expire-leases.js";
import type { Fixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { spawnWorkerProcess } from "../../support/worker-process.js";
import type { RunOptions } from "./app.js";
import type { RecipeName } from "./ticket-process.js";

export const TABLES_SQL = `
  create table crawls (id text primary key);
  create table pages (crawl text, url text, status text default 'open', primary key (crawl, url));
  create table albums (id text primary key, is_closed boolean default false);
  create table photos (album text, file text, status text default 'open', primary key (album, file));
  create table users (id text primary key);
  create table notifications (id text primary key, user_id text, is_collected boolean default false);
  create table events (id text primary key, starts_at timestamptz, revision text);
  create table job_holds (tenant text primary key, until timestamptz)`;

interface Recipe {
  readonly queue: unknown;
  readonly handlers: unknown;
  readonly createHoldingWorker?: () => Pick<Worker, "start" | "stop">;
}

export function createHarness(fixture: Fixture) {
  const count = async (where: string): Promise<number> =>
    (await fixture.rows(`select from queue_jobs where ${where}`)).length;

  /** Skips the delay of the queued jobs that match. */
  const makeDue = (where = "true"): Promise<unknown> =>
    fixture.rows(`update queue_jobs set available_at = now() where id in (
      select id from queue_jobs where status = 'queued' and available_at > now() and ${where}
      for update skip locked)`);

  const isIdle = async (): Promise<boolean> =>
    (await count(`status = 'running' or status = 'queued' and
      (available_at <= now() or error_history is not null and waits_for is null)`)) === 0;

  /** Runs two workers during `act`, and then until `isOver`. Retries skip their backoff. */
  async function run(
    { queue, handlers, createHoldingWorker }: Recipe,
    { act = async (): Promise<unknown> => undefined, isOver = isIdle, options = {} } = {},
  ): Promise<void> {
    const workers = [1, 2].map(
      () =>
        createHoldingWorker?.() ??
        createWorker({
          ...({ queue, handlers, db: fixture.db, ...options } as RunOptions),
          concurrency: 15,
          pollInterval: { milliseconds: 100 },
          instrumentation: [],
        }),
    );
    await Promise.all(workers.map((worker) => worker.start()));
    try {
      await act();
      await waitUntil("the recipe's jobs have run", async () => {
        await makeDue("error_history is not null and waits_for is null");
        return isOver();
      });
    } finally {
      await Promise.all(workers.map((worker) => worker.stop()));
    }
  }

  /**
   * Kills a worker inside a service's call or inside a job's `commit`.
   *
   * @returns The arguments of the service's call.
   */
  async function kill(recipe: RecipeName, point: "service" | "commit", target: string) {
    const child = spawnWorkerProcess(new URL("./ticket-process.ts", import.meta.url), {
      args: [recipe, point, target],
      env: { DATABASE_URL: fixture.url },
    });
    const stuck = await child.waitFor("stuck");
    child.kill("SIGKILL");
    await child.exit;
    expect(await expireLeasesAfterKill(fixture.pool)).toBeGreaterThan(0);
    return stuck["args"] as unknown[];
  }

  /** Returns the id of the latest job that matches, and waits for one if necessary. */
  const idOf = (where: string): Promise<number> =>
    waitUntil(`a job has ${where}`, async () => {
      const query = `select max(id)::int as id from queue_jobs where ${where}`;
      return (await fixture.rows<{ id: number | null }>(query))[0]?.id;
    });

  return { count, makeDue, run, kill, idOf };
}
