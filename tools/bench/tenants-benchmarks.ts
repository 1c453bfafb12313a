import {
  type BenchContext,
  type Benchmark,
  interleave,
  type ResultTable,
  summarize,
} from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import {
  LATENCY_COLUMNS,
  type LatencyStats,
  latencyCells,
  sleep,
  startLatencies,
  withDeployment,
} from "./deployment.js";
import { type DrainRun, drainOnce } from "./drain.js";
import { workloadEntry } from "./entries.js";

/** Derives an entry whose jobs are spread over `tenants` limit keys. */
const tenantsEntry = (entry: BenchEntry, tenants: number, running: number): BenchEntry =>
  workloadEntry(
    `${entry.name}, ${tenants.toLocaleString("en-US")} tenants`,
    { limitKeys: tenants, limit: { perKey: { running } } },
    entry,
  );

/** No tenant reaches this rate limit, so a drain measures only its bookkeeping cost. */
const RATE_LIMIT = { perKey: { running: 3, starts: { count: 1_000, perMs: 1_000 } } };

/**
 * Inserts 10,000 more tenants with three jobs each, whose daily rate limit is used up. Their keys
 * sort between those of the active tenants.
 */
const throttledTenantsSql = (lineCheckedAt: string): string => `
  with tenant as (select 'key ' || number || ' closed' as key from generate_series(1, 10000) as number),
  override as (
    insert into queue_controls (queue, of_queue, limit_key, limits)
    select array['default', key]::text, 'default', key, '{"starts": {"count": 1, "perMs": 86400000}}' from tenant
  ), used as (
    insert into queue_limits (queue, of_queue, limit_key, per_ms, key_starts)
    select key, 'default', key, 86400000, array[(extract(epoch from now()) * 1000000)::bigint] from tenant
  )
  insert into queue_jobs (queue, name, payload, fair_key, line_checked_at)
  select 'default', 'bench', '{"n": -1, "note": ""}', key, ${lineCheckedAt} from tenant, generate_series(1, 3)`;

/** An entry with SQL that inserts extra rows before the drain. */
interface PrefilledEntry extends BenchEntry {
  readonly fill?: string;
}

/** Returns the entries with per-tenant rate limits. */
function rateLimitedEntries(entry: BenchEntry): readonly PrefilledEntry[] {
  const name = `${entry.name}, 1,000 tenants with a rate`;
  const kind = { limitKeys: 1_000, limit: RATE_LIMIT };
  const withThrottled = (what: string, lineCheckedAt: string): PrefilledEntry => ({
    ...workloadEntry(`${name}, beside ${what}`, { ...kind, hasClosedKeys: true }, entry),
    fill: throttledTenantsSql(lineCheckedAt),
  });
  return [
    workloadEntry(name, kind, entry),
    withThrottled("10,000 throttled", "'infinity'"),
    withThrottled("10,000 just throttled", "now()"),
  ];
}

const TIME_LIMIT_MS = 20_000;

/** Measures the throughput of a queue with per-tenant limits. */
export const drainTenants: Benchmark = {
  name: "tenants",
  title: "Drain with a limit for each of 1,000 tenants",
  async run(bench): Promise<ResultTable> {
    const [entry] = bench.entries(/^drizzle-queue, done: 0$/);
    if (entry === undefined)
      throw new Error("--entries must include the drizzle-queue entry with done: 0.");
    const entries: readonly PrefilledEntry[] = [
      tenantsEntry(entry, 1_000, 3),
      ...rateLimitedEntries(entry),
      tenantsEntry(entry, 10, 3),
    ];
    const runs = new Map<BenchEntry, DrainRun[]>(entries.map((scenario) => [scenario, []]));
    await interleave(entries, bench.rounds, async (scenario, round) => {
      const task = { jobs: bench.jobs, handlerMs: 0, capMs: TIME_LIMIT_MS, fill: scenario.fill };
      const run = await drainOnce(bench, scenario, task);
      runs.get(scenario)?.push(run);
      const rate = Math.round(run.jobsPerSecond).toLocaleString("en-US");
      bench.progress(`round ${round + 1}/${bench.rounds}  ${scenario.name}: ${rate} jobs/s`);
    });
    return {
      columns: ["jobs/s", "server CPU, µs/job", "node CPU, µs/job", "WAL, bytes/job"],
      rows: [...runs].map(([{ name: label }, of]) => ({
        label,
        cells: [
          summarize(of.map((run) => run.jobsPerSecond)),
          summarize(of.map((run) => run.serverCpuUs)),
          summarize(of.map((run) => run.nodeCpuUs)),
          summarize(of.map((run) => run.walBytes)),
        ],
      })),
      notes: [
        `${bench.jobs} jobs, no-op handlers, one process, concurrency ${bench.concurrency}, at most 3 running jobs per tenant.`,
        'The rate limit is 1,000 starts per second, which no tenant reaches. Throttled tenants have three jobs each and have used up their daily limit. With "just throttled", the worker must first park their jobs, so that claims skip them.',
      ],
    };
  },
};

const BACKLOG_SIZE = 1_000_000;
const SECONDS = 20;

/** Inserts the backlog of one large tenant, in the form that an enqueue writes. */
const BACKLOG_SQL = `
  insert into queue_jobs (queue, name, payload, fair_key, line_checked_at, available_at)
  select 'default', 'bench', '{"n": 1000, "note": "a small payload"}', 'big', now(),
    now() - interval '1 hour' + number * interval '1 microsecond'
  from generate_series(1, ${BACKLOG_SIZE}) as number`;

/**
 * Measures whether a tenant with a million queued jobs delays nine tenants with one job a second.
 */
export const tenantFairness: Benchmark = {
  name: "fair-turns",
  title: "Tenant fairness: enqueue to start for nine tenants with one job per second each",
  async run(bench): Promise<ResultTable> {
    const [kept] = bench.entries(/^drizzle-queue, rows kept \(default\)$/);
    if (kept === undefined)
      throw new Error("--entries must include the default drizzle-queue entry.");
    const entry = tenantsEntry(kept, 9, 3);
    const scenarios = [
      { label: "alone", fill: "", runs: [] as LatencyStats[] },
      { label: "beside 1,000,000 waiting jobs", fill: BACKLOG_SQL, runs: [] as LatencyStats[] },
    ];
    await interleave(scenarios, bench.rounds, async ({ label, fill, runs }, round) => {
      const measured = await measure(bench, entry, fill);
      runs.push(measured);
      const { p50, p99 } = measured;
      bench.progress(
        `round ${round + 1}/${bench.rounds}  ${label}: p50 ${p50.toFixed(1)} ms, p99 ${p99.toFixed(1)} ms`,
      );
    });
    return {
      columns: LATENCY_COLUMNS,
      rows: scenarios.map(({ label, runs }) => ({ label, cells: latencyCells(runs) })),
      notes: [
        `At most 3 running jobs per tenant, 20 ms handlers, concurrency ${bench.concurrency}, for ${SECONDS} s. The waiting jobs belong to a tenth tenant. Latency is measured from the enqueue call.`,
      ],
    };
  },
};

const measure = (bench: BenchContext, entry: BenchEntry, fill: string): Promise<LatencyStats> =>
  withDeployment(bench, entry, 20, async ({ worker, producer, database }) => {
    if (fill !== "") await bench.server.query(database, `${fill}; analyze queue_jobs`);
    // Flush the backlog to disk now. Otherwise a later writeback would stall the measured commits.
    await bench.server.query(database, "checkpoint");
    await sleep(2_000);
    const produced = await producer.call("produce", { count: 9 * SECONDS, perSecond: 9 });
    // Let the last jobs start.
    await sleep(1_000);
    return startLatencies(produced, await worker.call("startedAt"), "calledAt");
  });
