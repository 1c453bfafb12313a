import { type Bench, type Benchmark, figure, interleave, type Result } from "./benchmark.js";
import type { Entry } from "./contender.js";
import { type DrainRun, drainOnce } from "./drain.js";
import { ofKind, withRelease } from "./entries.js";
import { DELAY_COLUMNS, type Delays, delayCells, delays, sleep, withLive } from "./live.js";

/** An entry whose jobs are of so many tenants. */
const ofTenants = (entry: Entry, tenants: number, running: number): Entry =>
  ofKind(
    `${entry.name}, ${tenants.toLocaleString("en-US")} tenants`,
    { limitKeys: tenants, limit: { perKey: { running } } },
    entry,
  );

/** A drain takes this long at most. */
const CAP_MS = 20_000;

/** How fast a queue is emptied whose jobs are of many tenants. */
export const drainTenants: Benchmark = {
  name: "tenants",
  title: "Drain with a limit for each of 1,000 tenants",
  async run(bench): Promise<Result> {
    const [entry] = bench.entries(/^drizzle-queue, done: 0$/);
    if (entry === undefined) throw new Error("There is no entry that deletes what is done.");
    const entries = [ofTenants(entry, 1_000, 3), ofTenants(entry, 10, 3)].flatMap((one) =>
      withRelease(one, bench.release),
    );
    const runs = new Map<Entry, DrainRun[]>(entries.map((one) => [one, []]));
    await interleave(entries, bench.rounds, async (one, round) => {
      const run = await drainOnce(bench, one, { jobs: bench.jobs, handlerMs: 0, capMs: CAP_MS });
      runs.get(one)?.push(run);
      const rate = Math.round(run.jobsPerSecond).toLocaleString("en-US");
      bench.progress(`round ${round + 1}/${bench.rounds}  ${one.name}: ${rate} jobs/s`);
    });
    return {
      columns: ["jobs/s", "server CPU, µs/job", "node CPU, µs/job", "WAL, bytes/job"],
      rows: [...runs].map(([{ name: label }, of]) => ({
        label,
        cells: [
          figure(of.map((run) => run.jobsPerSecond)),
          figure(of.map((run) => run.serverCpuUs)),
          figure(of.map((run) => run.nodeCpuUs)),
          figure(of.map((run) => run.walBytes)),
        ],
      })),
      notes: [
        `${bench.jobs} jobs, handlers that do nothing, one process, concurrency ${bench.concurrency}; 3 jobs of a tenant at once.`,
      ],
    };
  },
};

const JOBS_OF_BIG = 1_000_000;
const SECONDS = 30;

/** Jobs of one tenant, as an enqueue leaves them. */
const BIG = `
  insert into queue_jobs (queue, name, payload, fair_key, line_checked_at, available_at)
  select 'default', 'bench', '{"n": 1000, "note": "a small payload"}', 'big', now(),
    now() - interval '1 hour' + number * interval '1 microsecond'
  from generate_series(1, ${JOBS_OF_BIG}) as number`;

/** The same jobs as 0.2.0 stores them: due five centuries late. */
const BIG_OF_RELEASE = `
  insert into queue_jobs (queue, name, payload, limit_key, available_at)
  select 'default', 'bench', '{"n": 1000, "note": "a small payload"}', 'big',
    now() - interval '1 hour' + 5 * interval '876576 hours' + number * interval '1 microsecond'
  from generate_series(1, ${JOBS_OF_BIG}) as number`;

/** Whether nine tenants with a job a second wait for one with a million. */
export const fairTurns: Benchmark = {
  name: "fair-turns",
  title:
    "Enqueue to start of nine tenants with a job a second, beside one with 1,000,000 waiting jobs",
  async run(bench): Promise<Result> {
    const [kept] = bench.entries(/^drizzle-queue, rows kept \(default\)$/);
    if (kept === undefined) throw new Error("There is no entry with defaults.");
    const ours = ofTenants(kept, 9, 3);
    const lines = withRelease(ours, bench.release).flatMap((entry) => {
      const [of, big] = entry === ours ? ["", BIG] : [`, ${bench.release}`, BIG_OF_RELEASE];
      return [
        { label: `alone${of}`, entry, fill: "", runs: [] as Delays[] },
        { label: `beside 1,000,000 waiting jobs${of}`, entry, fill: big, runs: [] as Delays[] },
      ];
    });
    await interleave(lines, bench.rounds, async ({ label, entry, fill, runs }, round) => {
      const measured = await measure(bench, entry, fill);
      runs.push(measured);
      const { p50, p99 } = measured;
      bench.progress(
        `round ${round + 1}/${bench.rounds}  ${label}: p50 ${p50.toFixed(1)} ms, p99 ${p99.toFixed(1)} ms`,
      );
    });
    return {
      columns: DELAY_COLUMNS,
      rows: lines.map(({ label, runs }) => ({ label, cells: delayCells(runs) })),
      notes: [
        `3 jobs of a tenant at once, handlers of 20 ms, concurrency ${bench.concurrency}, for ${SECONDS} s. From the call to enqueue on.`,
      ],
    };
  },
};

const measure = (bench: Bench, entry: Entry, fill: string): Promise<Delays> =>
  withLive(bench, entry, 20, async ({ worker, producer, database }) => {
    if (fill !== "") await bench.server.query(database, `${fill}; analyze queue_jobs`);
    // Otherwise the system writes the million to disk at some later moment, and every commit waits for that.
    await bench.server.query(database, "checkpoint");
    await sleep(2_000);
    const produced = await producer.call("produce", { count: 9 * SECONDS, perSecond: 9 });
    // For the last ones.
    await sleep(1_000);
    return delays(produced, await worker.call("startedAt"), "calledAt");
  });
