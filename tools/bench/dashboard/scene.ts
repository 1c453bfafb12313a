/** Prepares the database that is measured: a copy of a filled shop, stopped in the middle of work. */
import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import type pg from "pg";
import { roleGrantsSql } from "../../../src/db/grants/roles.js";
import { tagColumns } from "../../../src/row/insert.js";
import { queue } from "../../shop/app.js";
import { findLandmarks, type Landmark, withShop } from "../../shop/database.js";
import { type FillOptions, fillShop } from "../../shop/fill.js";
import { childrenCpuMs, readPostmasterPid, readProcFile } from "../cpu-time.js";
import { connectTo } from "../server.js";

/** A filled shop, which is kept in the database `template`. */
export interface Size extends FillOptions {
  readonly template: string;
  readonly title: string;
}

export interface SceneOptions {
  /** A superuser's URL, of a server on this machine. */
  readonly serverUrl: string;
  readonly isStale: boolean;
  readonly isViewer: boolean;
  readonly log: (text: string) => void;
}

export interface DatabaseCost {
  readonly buffers: number;
  readonly cpuMs: number;
}

export type JobOfScene = Landmark | "new queued job" | "new failed job";

export interface Scene extends AsyncDisposable {
  /** The URL for the measured pages and commands. */
  readonly url: string;
  /** @throws If the shop lacks the job. */
  readonly idOf: (job: JobOfScene) => number;
  /** Undoes the changes to schedules, limits and pauses, and replaces the tenant `bench`'s jobs. */
  prepareChange(): Promise<void>;
  /** How long ago the template was filled. */
  readonly ageHours: number;
  /** Runs `read`, and adds what the server has spent meanwhile. */
  measure<T>(read: () => Promise<T>): Promise<T & DatabaseCost>;
  /** Ends the statements that an abandoned read has left running. */
  cancelStatements(): Promise<void>;
}

function withDatabase(serverUrl: string, database: string): string {
  const url = new URL(serverUrl);
  url.pathname = `/${database}`;
  return url.href;
}

const uniqueName = (): string => `shop_bench_${randomBytes(4).toString("hex")}`;

/** Fills under another name first, so that an interrupted fill is never reused. */
async function ensureTemplate(server: pg.Client, size: Size, options: SceneOptions): Promise<void> {
  const found = await server.query("select from pg_database where datname = $1", [size.template]);
  if (found.rows.length > 0) return;
  const name = uniqueName();
  await server.query(`create database ${name}`);
  const url = withDatabase(options.serverUrl, name);
  await withShop(url, (db) => fillShop(db, { ...size, onStage: options.log }));
  await server.query(`alter database ${name} rename to ${size.template}`);
}

const SHOP_PROGRAM = fileURLToPath(new URL("../../shop/main.ts", import.meta.url));

/**
 * Runs the shop for a moment and kills it. That leaves workers, running jobs and used limits to
 * display, but nothing that would add to the server's CPU time.
 */
async function runAndKill(url: string): Promise<void> {
  const args = ["--import", "tsx", SHOP_PROGRAM, "--url", url, "--reuse", "--live"];
  const shop = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "inherit"] });
  const exited = once(shop, "exit");
  for await (const line of createInterface(shop.stdout)) {
    if (!line.startsWith("Serving")) continue;
    await sleep(4_000);
    shop.kill("SIGKILL");
  }
  const [code] = await exited;
  if (code !== null) throw new Error(`The shop exited with code ${code}.`);
}

/** Makes the killed workers look alive. */
const HEARTBEAT_SQL = `
  update queue_workers set seen_at = now();
  update queue_jobs set lease_until = now() + interval '10 minutes' where id = any($running) and lease_until < now() + interval '5 minutes'`;

/**
 * Replaces the statistics with those of a quiet day, on which no job waited or failed, and the rare
 * names had not run. Expression indexes are left with none.
 */
const STALE_STATISTICS_SQL = `
  create table quiet_day as select * from queue_jobs where outcome = 'done' and name <> 'nightlyBilling' order by id limit 10000;
  analyze quiet_day;
  delete from pg_statistic
  where starelid = 'queue_jobs'::regclass or starelid in (select indexrelid from pg_index where indrelid = 'queue_jobs'::regclass);
  update pg_statistic set starelid = 'queue_jobs'::regclass, staattnum = (
    select job.attnum from pg_attribute as job join pg_attribute as quiet using (attname)
    where job.attrelid = 'queue_jobs'::regclass and quiet.attrelid = starelid and quiet.attnum = staattnum
  ) where starelid = 'quiet_day'::regclass;
  drop table quiet_day`;

const RESTORED_TABLES = ["schedules", "user_schedules", "controls", "limits"];

const TAGS = tagColumns(`'{"tenant": "bench"}'::jsonb`);

/** A tenant of 1,000 jobs: 400 are done, 300 have failed, and 300 are due in an hour. */
const NEW_JOBS_SQL = `
  with job as (
    insert into queue_jobs (queue, name, payload, context, tags, tag_hashes, available_at, status, outcome, finished_at, last_error)
    select 'default', 'cleanUp', '{"what": "carts"}', '{"tenant": "bench"}', ${TAGS.tags}, ${TAGS.tag_hashes},
      now() + case when outcome is null then interval '1 hour' else '0' end, coalesce(outcome, 'queued'), outcome,
      case when outcome is not null then now() end, case when outcome = 'failed' then 'The disk is full' end
    from generate_series(1, 1000) as nth, lateral (select case when nth <= 400 then 'done' when nth <= 700 then 'failed' end as outcome) as job
    returning id, status
  )
  select min(id) from job group by status order by status desc`;

const THIS_DATABASE = "(select oid from pg_database where datname = current_database())";

/** Copies the shop, after filling it if the server does not have it. Disposing drops the copy. */
export async function openScene(size: Size, options: SceneOptions): Promise<Scene> {
  const name = uniqueName();
  const server = await connectTo(options.serverUrl);
  let monitor: pg.Client | undefined;
  const dispose = async (): Promise<void> => {
    await monitor?.end();
    await server.query(`drop database if exists ${name} with (force)`);
    await server.query(`drop role if exists ${name}`);
    await server.end();
  };
  try {
    await ensureTemplate(server, size, options);
    options.log(`Copying ${size.template} to ${name}`);
    await server.query(`create database ${name} template ${size.template} strategy file_copy`);
    await server.query(`alter database ${name} set pg_stat_statements.track = 'top'`);
    const url = withDatabase(options.serverUrl, name);
    monitor = await connectTo(url);
    const scene = await prepareCopy(monitor, url, options);
    const readerUrl = options.isViewer ? await createViewer(monitor, url, name) : url;
    return { ...scene, url: readerUrl, [Symbol.asyncDispose]: dispose };
  } catch (error) {
    await dispose();
    throw error;
  }
}

/** Returns the URL of a new role that has only the grants of `viewer`. */
async function createViewer(monitor: pg.Client, url: string, role: string): Promise<string> {
  const password = randomBytes(12).toString("hex");
  await monitor.query(`create role ${role} login password '${password}'`);
  await monitor.query(roleGrantsSql(queue.tables, "viewer", role));
  return Object.assign(new URL(url), { username: role, password }).href;
}

/** Returns a function that reads the CPU time that the server has used since, except in `unrelated`. */
function startCpuClock(postmaster: number, unrelated: readonly number[]): () => number {
  const usedMs = (pid: number) => Number.parseInt(readProcFile(pid, "schedstat") ?? "0", 10) / 1e6;
  const others = unrelated.map((pid) => ({ pid, ms: usedMs(pid) }));
  const beforeMs = childrenCpuMs(postmaster, unrelated);
  return () => {
    const afterMs = childrenCpuMs(postmaster, unrelated);
    // When a process exits, the time of its whole life is credited to the postmaster.
    const exited = others.filter(({ pid }) => usedMs(pid) === 0);
    return Math.max(0, afterMs - beforeMs - exited.reduce((sum, { ms }) => sum + ms, 0));
  };
}

async function prepareCopy(monitor: pg.Client, url: string, { isStale }: SceneOptions) {
  const readNumbers = async (text: string): Promise<number[]> =>
    (await monitor.query({ text, rowMode: "array" })).rows.map(([value]) => Number(value));
  await monitor.query(`
    create extension if not exists pg_stat_statements;
    set pg_stat_statements.track = 'none';
    alter table queue_jobs set (autovacuum_enabled = false)`);
  const [ageHours = 0] = await readNumbers(
    "select date_part('epoch', now() - created_at) / 3600 from queue_jobs order by id desc limit 1",
  );
  const ids = new Map<JobOfScene, number>(await withShop(url, findLandmarks));
  await runAndKill(url);
  if (isStale) await monitor.query(STALE_STATISTICS_SQL);
  const running = await readNumbers(
    "select id from queue_jobs where finished_at is null and status = 'running'",
  );
  const heartbeatSql = HEARTBEAT_SQL.replace("$running", `'{${running.join(",")}}'`);
  const postmaster = await readPostmasterPid(monitor);
  const otherSessions = `from pg_stat_activity where datid = ${THIS_DATABASE} and pid <> pg_backend_pid()`;
  const [lastId] = await readNumbers("select max(id) from queue_jobs");
  for (const table of RESTORED_TABLES)
    await monitor.query(`create temporary table saved_${table} as table queue_${table}`);
  return {
    idOf(job: JobOfScene): number {
      const id = ids.get(job);
      if (id === undefined) throw new Error(`The shop has no ${job}.`);
      return id;
    },
    async prepareChange(): Promise<void> {
      for (const table of RESTORED_TABLES)
        await monitor.query(
          `delete from queue_${table}; insert into queue_${table} overriding system value table saved_${table}`,
        );
      await monitor.query(`delete from queue_jobs where id > ${lastId}`);
      const [queued = 0, failed = 0] = await readNumbers(NEW_JOBS_SQL);
      ids.set("new queued job", queued).set("new failed job", failed);
    },
    ageHours,
    async measure<T>(read: () => Promise<T>): Promise<T & DatabaseCost> {
      await monitor.query(`${heartbeatSql}; select pg_stat_statements_reset(0, ${THIS_DATABASE})`);
      const unrelated = await readNumbers(
        `select pid from pg_stat_activity except select pid ${otherSessions}`,
      );
      const stopClock = startCpuClock(postmaster, unrelated);
      const result = await read();
      const cpuMs = stopClock();
      const [buffers = 0] = await readNumbers(
        `select sum(shared_blks_hit + shared_blks_read) from pg_stat_statements where dbid = ${THIS_DATABASE}`,
      );
      return { ...result, buffers, cpuMs };
    },
    async cancelStatements(): Promise<void> {
      const text = `select pg_terminate_backend(pid, 10000) ${otherSessions} and state <> 'idle'`;
      await monitor.query(text);
    },
  };
}
