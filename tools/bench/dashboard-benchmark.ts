import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin, type FailureGroup } from "drizzle-queue/admin";
import { createDashboard, type Dashboard } from "drizzle-queue/dashboard";
import { z } from "zod";
import { insertRun } from "../../test/support/long-run.js";
import { type Benchmark, type ResultTable, summarize } from "./benchmark.js";
import { fillTables, RARE_NAME } from "./fill-tables.js";

const DATABASE = "dashboard";
const queue = createQueue({ jobs: { report: defineJob({ payload: z.object({}) }) } });

/** The table size is `--jobs` times this factor. */
const ROWS_PER_JOB = 100;

/** Label prefix for on-demand counts, which scan all failed jobs. */
const ON_REQUEST_PREFIX = "on request:";

/** Label prefix for pages that filter jobs by a customer tag. */
const BY_TAG_PREFIX = "by tag:";

/** Label prefix for the search field. */
const SEARCH_PREFIX = "search:";

const searchPath = (q: string): string => `/search?${new URLSearchParams({ q }).toString()}`;

const tenantPath = (tenant: string): string =>
  `/jobs?tag=${encodeURIComponent(`tenant=${tenant}`)}`;

/** Returns the paths of the measured pages, by row label. */
const pagePaths = (rows: number, groups: readonly FailureGroup[]): Record<string, string> => ({
  overview: "/",
  "activity of an hour": "/activity",
  "activity of a week": "/activity?period=week",
  "activity of one name": "/activity?period=day&queue=default&name=report",
  "queued jobs": "/jobs?status=queued",
  "running jobs": "/jobs?status=running",
  "done jobs": "/jobs?status=done",
  "done jobs of a name that has none": `/jobs?status=done&name=${RARE_NAME}`,
  "cancelled jobs": "/jobs?status=cancelled",
  "failed jobs": "/jobs?status=failed",
  "failed jobs of a common error": `/jobs?status=failed&error=${groups.at(0)?.error}`,
  "the five oldest failed jobs, by name": `/jobs?status=failed&name=${RARE_NAME}`,
  "the five oldest failed jobs, by the link of their error": `/jobs?status=failed&error=${groups.at(-1)?.error}&queue=billing&name=${RARE_NAME}`,
  "a failed job": `/jobs/${groups.at(0)?.latest.id}`,
  "a job far back in its queue": `/jobs/${Math.round(rows * 0.98)}`,
  schedules: "/schedules",
  "recent jobs": "/recent",
  "recent jobs of a name that has none": `/recent?name=${RARE_NAME}`,
  [`${SEARCH_PREFIX} an id`]: searchPath("100"),
  [`${SEARCH_PREFIX} an old job's key`]: searchPath("INV-100"),
  [`${SEARCH_PREFIX} a tenant's key, without the tenant`]: searchPath("INV-scoped"),
  [`${SEARCH_PREFIX} a key, with a tenant`]: `${searchPath("INV-scoped")}&tenant=usual+1`,
  [`${SEARCH_PREFIX} a pruned job's key`]: searchPath("INV-pruned"),
  [`${SEARCH_PREFIX} a compound key that no job has`]: searchPath('["INV", 7]'),
  [`${SEARCH_PREFIX} an ordering key`]: searchPath("account 7"),
  [`${SEARCH_PREFIX} a tag of a tenth of all jobs`]: searchPath("tenant=large"),
  [`${BY_TAG_PREFIX} a customer with a tenth of all jobs`]: tenantPath("large"),
  [`${BY_TAG_PREFIX} its failed jobs`]: `${tenantPath("large")}&status=failed`,
  [`${BY_TAG_PREFIX} its cancelled jobs, from the middle on`]: `${tenantPath("large")}&status=cancelled&after=${rows / 2}`,
  [`${BY_TAG_PREFIX} a customer with the oldest tenth of all jobs`]: tenantPath("past"),
  [`${BY_TAG_PREFIX} a customer with one job in 1,250`]: tenantPath("usual 7"),
  [`${BY_TAG_PREFIX} a customer with the three oldest jobs`]: tenantPath("rare"),
  [`${ON_REQUEST_PREFIX} "Count more" of the overview`]: "/?failed=all",
  [`${ON_REQUEST_PREFIX} "Count all" of the rarest error`]: `/jobs?status=failed&error=${groups.at(-1)?.error}&count=all`,
});

/** How long each page of the dashboard takes when the jobs table is large. */
export const dashboardPages: Benchmark = {
  name: "dashboard",
  title: "Dashboard pages on a large table",
  async run(bench): Promise<ResultTable> {
    const { server, rounds } = bench;
    const size = bench.jobs * ROWS_PER_JOB;
    const failed = Math.min(100_000, size / 5);
    await server.create(DATABASE);
    const client = await server.connect(DATABASE);
    // A failed statement stops the server. The resulting connection error must not mask the cause.
    client.on("error", () => undefined);
    let statements = 0;
    const logQuery = (): void => {
      statements += 1;
    };
    const db = drizzle(client, { logger: { logQuery } });
    await migrate(db, { migrationsFolder: "drizzle" });
    const startedAtMs = performance.now();
    await fillTables(client, size, failed);
    bench.progress(
      `${size} rows written in ${Math.round((performance.now() - startedAtMs) / 1_000)} s`,
    );
    const runs = {
      "a run of 1,000 steps, one of which waits for 10,000 children": await insertRun(client, {
        steps: 999,
        waits: 1,
        children: 10_000,
      }),
      "a run of 1,000 steps with 10 children each": await insertRun(client, {
        steps: 0,
        waits: 1_000,
        children: 10,
      }),
    };
    const runPages = Object.entries(runs).map(([label, id]) => [label, `/jobs/${id}`] as const);
    const { groups } = await createAdmin({ queue }).listFailures(db);
    const dashboard = createDashboard({
      queue,
      db,
      basePath: "/",
      authorize: () => true,
      showPayloads: true,
    });
    const rows: ResultTable["rows"][number][] = [];
    for (const [label, path] of [...Object.entries(pagePaths(size, groups)), ...runPages]) {
      statements = 0;
      const times: number[] = [];
      for (let round = 0; round < rounds; round += 1)
        times.push(await measurePageMs(dashboard, path));
      rows.push({ label, cells: [summarize(times), String(Math.round(statements / rounds))] });
    }
    await client.end();
    await server.drop(DATABASE);
    return {
      columns: ["ms", "statements"],
      rows,
      notes: [
        `Measured from request to last byte, without a network, including the first visit. The table has ${size.toLocaleString("en")} tagged jobs with 20 names in 4 queues, spread over a week: a tenth are unfinished and ${failed.toLocaleString("en")} have failed. Half of the finished jobs have an idempotency key, and half of those keys belong to one of 1,000 tenants. It has just been vacuumed, and no worker runs.`,
        "A search without a tenant tries 2,000 of the 20,000 pairs of job name and tenant.",
        'Counts marked "on request" scan all failed jobs.',
      ],
    };
  },
};

async function measurePageMs(dashboard: Dashboard, path: string): Promise<number> {
  const startedAtMs = performance.now();
  const response = await dashboard(new Request(`http://localhost${path}`));
  const body = await response.text();
  if (!response.ok) throw new Error(`${path} returned ${response.status}: ${body}`);
  return performance.now() - startedAtMs;
}
