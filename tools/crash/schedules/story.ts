import { callbackify } from "node:util";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { z } from "zod";
import { createQueue, defineJob } from "../../../src/index.js";
import { createScheduler } from "../../../src/scheduler/index.js";

const queue = createQueue({
  jobs: { digest: defineJob({ payload: z.object({ user: z.string(), at: z.string() }) }) },
});
const times = { cron: "0 0 0 1 1 * 2020-2022", missed: "all", maxMissed: 2 } as const;

/** The statement at which the process crashes, counting from 0. */
export interface CrashPosition {
  readonly statement: number;
  /** Whether the server still executes the statement. */
  readonly isExecuted: boolean;
}

export interface ScenarioResult {
  /** False if the process finished before reaching the crash position. */
  readonly hasDied: boolean;
  /** S1: an occurrence has no job. S2: a job is duplicated or unexpected. */
  readonly violations: readonly string[];
}

/**
 * While occurrences are due, a process changes user schedules and runs a scheduler, and may crash
 * at any statement. Another scheduler then takes over. Each job that the committed settings call
 * for must exist exactly once.
 */
async function runScenario(pool: pg.Pool, crash?: CrashPosition): Promise<ScenarioResult> {
  await prepare(pool);
  const crashing = createCrashingPool(pool, crash);
  try {
    await drizzle(crashing.pool).transaction(async (tx) => {
      await tx.execute(
        "update settings set name = 'Ada' where name = 'ada'; delete from settings where name = 'eve'",
      );
      await queue.schedule(
        tx,
        "digest",
        { user: "Ada" },
        { key: "ada", dueAtField: "at", ...times },
      );
      await queue.unschedule(tx, "digest", { key: "eve" });
    });
    await runScheduler(crashing.pool);
  } catch (error) {
    if (!crashing.hasDied()) throw error;
  }
  await crashing.end();
  // Waits until the server has rolled back what the dead process left open.
  await pool.query("begin; lock queue_schedules, queue_user_schedules; commit");
  // Each start processes one batch, which on a slow machine may cover only one of the three
  // schedules.
  for (let run = 0; run < 3; run += 1) await runScheduler(pool);
  return { hasDied: crashing.hasDied(), violations: await findViolations(pool) };
}

async function prepare(pool: pg.Pool): Promise<void> {
  await pool.query(`
    create table if not exists settings (name text);
    delete from settings; delete from queue_jobs; delete from queue_schedules; delete from queue_user_schedules;
    insert into settings values ('ada'), ('bob'), ('eve'), ('code');
    insert into queue_schedules (name, last_due_at) values ('code', '2019-06-01Z')`);
  await drizzle(pool).transaction(async (tx) => {
    for (const user of ["ada", "bob", "eve"])
      await queue.schedule(tx, "digest", { user }, { key: user, dueAtField: "at", ...times });
  });
  await pool.query(
    "update queue_user_schedules set last_due_at = '2019-06-01Z', next_due_at = '2020-01-01Z'",
  );
}

async function runScheduler(pool: pg.Pool): Promise<void> {
  const scheduler = createScheduler({
    queue,
    db: drizzle(pool),
    userSchedules: true,
    schedules: {
      code: {
        job: "digest",
        ...times,
        payload: ({ dueAt }) => ({ user: "code", at: dueAt.toISOString() }),
      },
    },
    instrumentation: [],
  });
  await scheduler.start();
  await scheduler.stop();
}

interface CrashingPool {
  readonly pool: pg.Pool;
  hasDied(): boolean;
  end(): Promise<void>;
}

/**
 * Simulates a killed process: it sends no more statements, not even ROLLBACK, and then disconnects.
 */
function createCrashingPool({ options }: pg.Pool, crash: CrashPosition | undefined): CrashingPool {
  const { statement = Infinity, isExecuted = false } = crash ?? {};
  const pool = new pg.Pool({ connectionString: options.connectionString });
  const clients: pg.Client[] = [];
  let sent = 0;
  pool.on("connect", (client) => {
    clients.push(client as unknown as pg.Client);
    const send = client.query.bind(client) as (...args: unknown[]) => Promise<unknown>;
    const query = async (...args: unknown[]): Promise<unknown> => {
      const nth = sent++;
      if (nth < statement) return send(...args);
      if (nth === statement && isExecuted) await send(...args);
      throw new Error("The process is dead.");
    };
    // `pool.query` passes a callback.
    const withCallback = callbackify(query) as (...args: unknown[]) => void;
    Object.assign(client, {
      query: (...args: unknown[]) =>
        typeof args.at(-1) === "function" ? withCallback(...args) : query(...args),
    });
  });
  return {
    pool,
    hasDied: () => sent > statement,
    // `pool.end()` would hang, because Drizzle never releases a client whose BEGIN failed.
    end: async () => void (await Promise.all(clients.map((client) => client.end()))),
  };
}

async function findViolations(pool: pg.Pool): Promise<readonly string[]> {
  const { rows } = await pool.query<{ violation: string }>(`
    with wanted as (select name || ' ' || year as job from settings, generate_series(2021, 2022) as year),
    found as (select concat(payload->>'user', ' ', left(payload->>'at', 4)) as job from queue_jobs)
    select 'S1: ' || job as violation from (table wanted except all table found) as lost
    union all select 'S2: ' || job from (table found except all table wanted) as surplus`);
  return rows.map(({ violation }) => violation);
}

/** Runs the scenario without a crash, then with a crash before and after each statement. */
export async function* allStories(
  url: string,
): AsyncGenerator<ScenarioResult & Partial<CrashPosition>> {
  const pool = new pg.Pool({ connectionString: url });
  try {
    yield await runScenario(pool);
    for (let point = 0; ; point += 1) {
      const crash = { statement: Math.floor(point / 2), isExecuted: point % 2 === 1 };
      const end = await runScenario(pool, crash);
      if (!end.hasDied) return;
      yield { ...end, ...crash };
    }
  } finally {
    await pool.end();
  }
}
