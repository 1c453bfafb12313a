/** Times the dashboard's pages beside the last release's, on one large table. */
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import type * as Core from "drizzle-queue";
import type * as Dashboard from "drizzle-queue/dashboard";
import pg from "pg";
import { z } from "zod";
import { tagColumns } from "../../src/row/insert.js";
import { PREVIOUS_VERSION } from "../../test/compatibility/versions.js";
import { type Benchmark, type ResultTable } from "./benchmark.js";
import { createSamples } from "./samples.js";

const DATABASE = "dashboard";

const PAGES = [
  "/",
  "/recent",
  "/jobs?status=queued",
  "/jobs?status=queued&retrying=true",
  "/jobs?status=running",
  "/jobs?status=done",
  "/jobs?status=failed",
  "/jobs?status=cancelled",
  "/jobs?status=done&queue=q1&name=job1",
  ...["large", "t7"].flatMap((tenant) =>
    ["", "&status=failed", "&retrying=true", "&status=failed&where=customer=42"].map(
      (filter) => `/jobs?tag=tenant=${tenant}${filter}`,
    ),
  ),
  "/jobs?status=done&where=plan=pro",
  "/jobs?status=failed&where=customer=42",
  "/search?q=INV-4711",
  "/search?q=large",
  "/search?q=tenant=t7",
];

const TAGS = tagColumns(
  "jsonb_build_object('tenant', case when n % 11 < 2 then 'large' else 't' || n % 199 end)",
);

const FILL_SQL = `
  insert into queue_jobs (queue, name, payload, idempotency_key, tags, tag_hashes, status, outcome, attempts, waits_for, last_error, created_at, available_at, started_at, finished_at)
  select 'q' || n % 3, 'job' || n % 6, jsonb_build_object('customer', n % 5003, 'plan', (array['free', 'pro'])[n % 2 + 1]), 'INV-' || n,
    ${TAGS.tags}, ${TAGS.tag_hashes}, coalesce(outcome, 'queued'), outcome, (share < 83)::int,
    case when share in (81, 82) then 'retry' end,
    case when share between 71 and 82 then 'Error: POST /hooks/' || n || ' failed with status ' || 500 + n % 7 end,
    at, case when share in (81, 82) then at + interval '25 hours' else at end,
    case when share < 83 then at end, case when outcome is not null then at end
  from generate_series(1, $1::int) as n,
    lateral (select n % 100 as share, now() - interval '1 day' * (1 - n::float8 / $1::int) as at) as position,
    lateral (select case when share < 70 then 'done' when share = 70 then 'cancelled' when share <= 80 then 'failed' end as outcome) as state`;

/** Returns a function that loads a page of a package's dashboard, and returns the time it took. */
async function openDashboard(
  name: string,
  pool: pg.Pool,
): Promise<(path: string) => Promise<number>> {
  const { createQueue, defineJob }: typeof Core = await import(name);
  const { createDashboard }: typeof Dashboard = await import(`${name}/dashboard`);
  const queue = createQueue({
    jobs: { job1: defineJob({ payload: z.unknown(), queue: "q1" }) },
    context: { schema: z.object({ tenant: z.string() }), tenant: ({ tenant }) => tenant },
  });
  const dashboard = createDashboard({
    queue,
    db: drizzle(pool),
    basePath: "/",
    authorize: () => true,
    showPayloads: true,
  });
  const load = async (url: URL): Promise<void> => {
    const response = await dashboard(new Request(url));
    await response.text();
    const location = response.headers.get("location");
    if (location !== null) return load(new URL(location, url));
    if (!response.ok) throw new Error(`${name} answered ${response.status} for ${url.href}.`);
  };
  return async (path) => {
    const startedMs = performance.now();
    await load(new URL(path, "http://localhost"));
    return performance.now() - startedMs;
  };
}

export const dashboardBenchmark: Benchmark = {
  name: "dashboard",
  title: `The dashboard's pages, beside ${PREVIOUS_VERSION}`,
  async run(bench): Promise<ResultTable> {
    const { server, jobs, rounds } = bench;
    await server.create(DATABASE);
    const pool = new pg.Pool({ connectionString: server.urlOf(DATABASE), max: 1 });
    await migrate(drizzle(pool), { migrationsFolder: "drizzle" });
    await pool.query(FILL_SQL, [jobs]);
    await pool.query("vacuum analyze");
    const ours = { load: await openDashboard("drizzle-queue", pool), ms: 0 };
    const released = {
      load: await openDashboard(`drizzle-queue-${PREVIOUS_VERSION}`, pool),
      ms: 0,
    };
    const samples = createSamples(bench);
    // Round 0 warms up.
    for (const path of PAGES)
      for (let round = 0; round <= rounds; round += 1) {
        for (const side of round % 2 ? [ours, released] : [released, ours])
          side.ms = await side.load(path);
        const sample = {
          ms: ours.ms,
          [`${PREVIOUS_VERSION}, ms`]: released.ms,
          "difference, ms": ours.ms - released.ms,
        };
        if (round > 0) samples.add(path, sample);
      }
    await pool.end();
    await server.waitForDisconnects(DATABASE);
    await server.drop(DATABASE);
    return samples.result([
      `${jobs} jobs in three queues: 70% done, 1% cancelled, 10% failed, 2% retrying and 17% due. The tenant "large" has 18% of them, and 199 others share the rest. The two releases take turns on one connection.`,
    ]);
  },
};
