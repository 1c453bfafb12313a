/** Gives the real pg-boss, graphile-worker and BullMQ one interface, so that a scenario runs on each. */
import { createRequire } from "node:module";
import { join } from "node:path";
import { onTestFinished } from "vitest";
import { startRedisServer } from "../../../tools/bench/redis-server.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { installFixture } from "../../support/matrix/install-fixture.js";

/** A type alias, because payloads must be assignable to JSON. */
export type Post = { readonly postId: string; readonly text: string };
export type Handler = (post: Post) => Promise<void>;

/** One queue of a library, in a store of its own that is removed when the test ends. */
export interface Library {
  /** `options` are the library's own options for one job. */
  add(post: Post, runAt: Date, options?: object): Promise<unknown>;
  /** `options` are the library's own options for a worker. */
  work(handler: Handler, options?: object): Promise<unknown>;
  /** Counts the stored jobs, finished or not. */
  count(): Promise<number>;
  /** Returns the seconds until a waiting retry, and makes it due. */
  skipBackoff(): Promise<number | undefined>;
  /** Adds a job on a cron pattern. `options` are the library's own options for a schedule. */
  schedule(cron: string, options?: object): Promise<unknown>;
}

/** A library that stores its jobs in PostgreSQL, where a test can move their times. */
export interface SqlLibrary extends Library {
  readonly fixture: Fixture;
  /** Makes the schedule look as if nothing had checked it for `interval`. Call it before `work`. */
  backdateSchedule(interval: string): Promise<unknown>;
}

const TICK: Post = { postId: "tick", text: "tick" };

/** The packages are installed on demand, so the compiler does not know their types. */
const load = (name: string) =>
  createRequire(join(installFixture("test/docs/peers"), "package.json"))(name);

/** Opens a database that is dropped after everything that the test opens later has stopped. */
export async function openDatabase(): Promise<Fixture> {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  return fixture;
}

/** Implements `count` and `skipBackoff` for a table of jobs. */
export function inspectTable(fixture: Fixture, table: string, dueAt: string, isRetry: string) {
  return {
    count: async () => (await fixture.rows(`select from ${table}`)).length,
    async skipBackoff() {
      const [row] = await fixture.rows<{ seconds: number }>(
        `with old as (select id, ${dueAt} as due from ${table} where ${isRetry} and ${dueAt} > now())
         update ${table} job set ${dueAt} = now() from old where job.id = old.id
         returning extract(epoch from old.due - now())::float8 as seconds`,
      );
      return row?.seconds;
    },
  };
}

export async function openPgBoss(queueOptions: object = {}): Promise<SqlLibrary> {
  const fixture = await openDatabase();
  const { PgBoss } = load("pg-boss");
  const boss = new PgBoss({ connectionString: fixture.url, max: 4, cronMonitorIntervalSeconds: 1 });
  await boss.start();
  onTestFinished(() => boss.stop());
  await boss.createQueue("publish", queueOptions);
  return {
    ...inspectTable(fixture, "pgboss.job", "start_after", "state = 'retry'"),
    add: (post, startAfter, options) => boss.send("publish", post, { startAfter, ...options }),
    work: (handler, options) =>
      boss.work("publish", { pollingIntervalSeconds: 0.5, ...options }, ([job]: [{ data: Post }]) =>
        handler(job.data),
      ),
    schedule: (cron, options) => boss.schedule("publish", cron, TICK, options),
    fixture,
    async backdateSchedule(interval) {
      await boss.stop();
      const since = `now() - interval '${interval}'`;
      await fixture.rows(`update pgboss.schedule set created_on = ${since}, sent_on = ${since}`);
      await fixture.rows(`update pgboss.version set cron_on = ${since}`);
      await boss.start();
    },
  };
}

export async function openGraphileWorker(): Promise<SqlLibrary> {
  const fixture = await openDatabase();
  const { Logger, makeWorkerUtils, run } = load("graphile-worker");
  const logger = new Logger(() => () => {});
  const shared = { connectionString: fixture.url, maxPoolSize: 4, logger };
  const utils = await makeWorkerUtils(shared);
  onTestFinished(() => utils.release());
  await utils.migrate();
  const isRetry = "attempts between 1 and max_attempts - 1 and locked_at is null";
  let crontab = "";
  return {
    ...inspectTable(fixture, "graphile_worker._private_jobs", "run_at", isRetry),
    add: (post, runAt, options) => utils.addJob("publish", post, { runAt, ...options }),
    async work(publish, options) {
      const settings = { ...shared, noHandleSignals: true, pollInterval: 50, crontab, ...options };
      const runner = await run({ ...settings, taskList: { publish } });
      onTestFinished(() => runner.stop());
    },
    async schedule(cron, options = {}) {
      const query = Object.entries(options).map(([name, value]) => `${name}=${value}`);
      crontab = `${cron} publish ?${["id=tick", ...query].join("&")} ${JSON.stringify(TICK)}`;
    },
    fixture,
    backdateSchedule: (interval) =>
      fixture.rows(
        `insert into graphile_worker._private_known_crontabs (identifier, known_since)
         values ('tick', now() - interval '${interval}')`,
      ),
  };
}

interface RedisLibrary extends Library {
  readonly url: string;
  readonly firstJobState: () => Promise<string>;
}

export async function openBullMq(): Promise<RedisLibrary> {
  const redis = await startRedisServer(false);
  if (redis === undefined) throw new Error("These tests need redis-server.");
  onTestFinished(() => redis.dispose());
  const { Queue, Worker } = load("bullmq");
  const connection = { host: "127.0.0.1", port: Number(new URL(redis.urlOf("")).port) };
  const queue = new Queue("publish", { connection });
  onTestFinished(() => queue.close());
  return {
    add: (post, runAt, options) =>
      queue.add("publish", post, { delay: Math.max(0, runAt.getTime() - Date.now()), ...options }),
    async work(handler, options) {
      const run = (job: { data: Post }) => handler(job.data);
      const worker = new Worker("publish", run, { connection, ...options });
      onTestFinished(() => worker.close());
    },
    url: redis.urlOf(""),
    firstJobState: () => queue.getJobState("1"),
    count: async () => (await queue.getJobs()).length,
    skipBackoff: async () => undefined, // BullMQ has no backoff by default
    schedule: (pattern) => queue.upsertJobScheduler("tick", { pattern }, { data: TICK }),
  };
}
