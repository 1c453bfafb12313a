import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import type { Plugin } from "esbuild";
import { startPostgresServer } from "../../../test/support/postgres-server.js";
import { bundleFleet } from "../fleet/bundle.js";
import { connectDirectly } from "../fleet/server-faults.js";
import { createLedger } from "../ledger/ledger-tables.js";
import { CRASH_POINT_LEVEL } from "../plan/level.js";
import { tenantKeyFor } from "../plan/rates.js";
import { limitKeyFor, orderingKeyFor } from "../plan/workload.js";
import type { CrashAction, CrashPoint } from "./crash-point.js";
import { type CrashPointResult, runCrashPoint } from "./run-point.js";

/** A crash point and the fault to inject there. */
export interface PlannedPoint {
  readonly point: CrashPoint;
  readonly deed: CrashAction;
}

const migrationsFolder = fileURLToPath(new URL("../../../drizzle", import.meta.url));

/** Runs can overlap because they mostly wait for leases to expire. */
const CONCURRENT_RUNS = 4;

/** Injects each fault in a separate run with its own database. */
export async function runCrashPoints(
  planned: readonly PlannedPoint[],
  onResult: (result: CrashPointResult) => void = () => undefined,
  mutation: Plugin[] = [],
): Promise<CrashPointResult[]> {
  const folder = mkdtempSync(join(tmpdir(), "drizzle-queue-sweep-"));
  const server = await startPostgresServer({ settings: { max_connections: "200" } });
  try {
    const bundle = await bundleFleet(folder, mutation);
    const createDatabase = await prepareTemplateDatabase(server.url);
    const results: CrashPointResult[] = [];
    const pending = [...planned];
    const runPending = async (): Promise<void> => {
      for (let next = pending.shift(); next !== undefined; next = pending.shift()) {
        const result = await runCrashPoint({ bundle, createDatabase }, next.point, next.deed);
        results.push(result);
        onResult(result);
      }
    };
    await Promise.all(Array.from({ length: CONCURRENT_RUNS }, runPending));
    return results;
  } finally {
    await server.dispose();
    rmSync(folder, { recursive: true, force: true });
  }
}

/** Prepares a database once, to be copied for each run. */
async function prepareTemplateDatabase(serverUrl: string): Promise<() => Promise<string>> {
  const client = await connectDirectly(serverUrl);
  await client.query("create database template_point");
  const template = await connectDirectly(withDatabase(serverUrl, "template_point"));
  await migrate(drizzle(template), { migrationsFolder });
  // Seed prunable rows that no invariant covers: an idempotency key, a throttle, a journal entry
  // and a child job. Workers prune child jobs only if a step exists.
  await template.query(`
    insert into queue_processed_keys (name, idempotency_key, job_id, expires_at) values ('gone', 'gone', 0, now());
    insert into queue_jobs (queue, name, payload, status, outcome, finished_at, parent_id)
      values ('gone', 'gone', '{}', 'done', 'done', now(), 0);
    insert into queue_limits (queue, of_queue, limit_key, held_until) values ('gone', 'gone', '', 'epoch');
    insert into queue_journal (id, queue, name, outcome, attempts, created_at, finished_at)
      values (0, 'gone', 'gone', 'done', 1, 'epoch', 'epoch');
    insert into queue_steps (job_id, kind, name, ended_at) values (0, 'step', 'gone', now())`);
  await createLedger(template);
  // A job with a limit key in the 0.2.0 format. It is audited, so it must be converted and run
  // once.
  await template.query(`
    insert into queue_jobs (queue, name, payload, max_attempts, limit_key, available_at)
    values ('limited', 'limited', '{"no": 1000, "kind": "limited", "workMs": 5, "fails": 0, "text": ""}', 1000,
      '${limitKeyFor(1_000)}', now() + 5 * interval '876576 hours')`);
  // A job left parked by a dead worker. Another worker must unpark it.
  await template.query(`
    insert into queue_jobs (queue, name, payload, max_attempts, fair_key, line_checked_at)
    values ('rated', 'rated', '{"no": 1001, "kind": "rated", "workMs": 5, "fails": 0, "text": ""}', 1000,
      '${tenantKeyFor(1_001)}', 'infinity')`);
  // A job that would outlast the run, and a newer debounced job that must cancel it and then run.
  await template.query(`
    insert into queue_jobs (queue, name, payload, max_attempts, ordering_key, blockers, line_checked_at)
    select 'limited', 'debounced', jsonb_build_object('no', no, 'kind', 'debounced', 'workMs', work_ms, 'fails', 0, 'text', ''),
      1000, 'debounced ${orderingKeyFor(1_003)}', blockers, now()
    from (values (1003, ${CRASH_POINT_LEVEL.quietMs}, 0), (1007, 5, 1)) as job (no, work_ms, blockers)`);
  await template.end();
  await client.end();
  let count = 0;
  // Copy serially: PostgreSQL cannot copy a database that is in use, even by another copy.
  let last: Promise<unknown> = Promise.resolve();
  return () => {
    const name = `point_${++count}`;
    const made = last.then(async () => {
      const session = await connectDirectly(serverUrl);
      await session.query(`create database ${name} template template_point`);
      await session.end();
      return withDatabase(serverUrl, name);
    });
    last = made.catch(() => undefined);
    return made;
  };
}

function withDatabase(serverUrl: string, name: string): string {
  const url = new URL(serverUrl);
  url.pathname = `/${name}`;
  return url.href;
}
