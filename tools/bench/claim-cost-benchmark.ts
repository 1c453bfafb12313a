import {
  type BenchContext,
  type Benchmark,
  interleave,
  type ResultTable,
  summarize,
} from "./benchmark.js";
import { startChild } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { sleep } from "./deployment.js";
import { prepareDatabase } from "./prepare.js";
import { costDelta } from "./server.js";

/** The unrelated rows and the number of queues present while jobs are claimed. */
interface TableState {
  readonly label: string;
  readonly fill?: string;
  readonly queues?: number;
}

/** Row counts scale with `jobs`: 100,000 jobs give up to 5,000,000 finished rows. */
function buildTableStates(jobs: number): readonly TableState[] {
  const count = (times: number): string => (jobs * times).toLocaleString("en-US");
  return [
    { label: "empty table" },
    { label: "empty table, 50 queues", queues: 50 },
    {
      label: `${count(50)} finished, ${count(3)} future, ${count(0.1)} running`,
      fill: `${finishedJobsSql(jobs * 50)}; ${futureJobsSql(jobs * 3)}; ${runningJobsSql(jobs / 10)}`,
    },
    { label: `${count(1)} with unknown names`, fill: unknownJobsSql(jobs) },
  ];
}

const finishedJobsSql = (count: number): string => `
  insert into queue_jobs (queue, name, payload, status, outcome, attempts, lease_version, available_at, started_at, finished_at)
  select 'default', 'bench', '{"n": 0, "note": "a small payload"}', 'done', 'done', 1, 1, at, at, at
  from generate_series(1, ${count}) as number
  cross join lateral (select now() - interval '2 days' + number * interval '10 milliseconds') as time(at)`;

const futureJobsSql = (count: number): string => `
  insert into queue_jobs (queue, name, payload, available_at)
  select 'default', 'bench', '{"n": 0, "note": ""}', now() + interval '1 day' + number * interval '1 second'
  from generate_series(1, ${count}) as number`;

const runningJobsSql = (count: number): string => `
  insert into queue_jobs (queue, name, payload, available_at, status, attempts, lease_version, lease_until, locked_by, started_at)
  select 'default', 'bench', '{"n": 0, "note": ""}', now() - interval '1 hour' + number * interval '1 millisecond',
    'running', 1, 1, now() + interval '1 day', 'somebody', now()
  from generate_series(1, ${count}) as number`;

const unknownJobsSql = (count: number): string => `
  insert into queue_jobs (queue, name, payload, available_at)
  select 'default', 'unknown', '{}', now() - interval '1 hour' + number * interval '1 millisecond'
  from generate_series(1, ${count}) as number`;

/** Measures whether claim cost grows with table size. */
export const claimCost: Benchmark = {
  name: "claim-cost",
  title: "Claim cost by table contents",
  run: (bench) =>
    measureClaimCost(bench, Math.min(bench.jobs, 20_000), buildTableStates(bench.jobs)),
};

async function measureClaimCost(
  bench: BenchContext,
  jobs: number,
  states: readonly TableState[],
): Promise<ResultTable> {
  const entries = bench.entries(/^drizzle-queue, done: 0$/);
  const scenarios = entries.flatMap((entry) =>
    states.map((state, index) => ({
      ...state,
      database: `history_${index}`,
      entry: { ...entry, settings: { ...entry.settings, queues: state.queues } },
      costs: [] as number[],
    })),
  );
  for (const { label, fill, database, entry } of scenarios) {
    await prepareDatabase(bench, entry, database, fill);
    bench.progress(`filled: ${label}`);
  }
  await interleave(scenarios, bench.rounds, async (scenario, round) => {
    const us = await drainInPlace(bench, scenario.entry, scenario.database, jobs);
    scenario.costs.push(us);
    bench.progress(`round ${round + 1}/${bench.rounds}  ${scenario.label}: ${us.toFixed(1)} µs`);
  });
  for (const { database } of scenarios) await bench.server.drop(database);
  const base = summarize(scenarios[0]?.costs ?? []).median;
  return {
    columns: ["server CPU, µs/job", "against the empty table"],
    rows: scenarios.map(({ label, costs }) => ({
      label,
      cells: [summarize(costs), summarize(costs.map((cost) => cost / base))],
    })),
    notes: [
      `Each round enqueues ${jobs} jobs and drains them with \`done: 0\`. Only the drain is measured, from worker start to stop.`,
    ],
  };
}

/** Enqueues and drains in an existing database. Returns the drain's server CPU in µs per job. */
async function drainInPlace(
  { server, concurrency }: BenchContext,
  entry: BenchEntry,
  database: string,
  jobs: number,
): Promise<number> {
  const options = { url: server.urlOf(database), concurrency, settings: entry.settings };
  const child = await startChild(entry, options);
  try {
    await child.call("seed", jobs);
    const before = await server.cost();
    await child.call("work", { handlerMs: 0 });
    while ((await child.call("handled")) < jobs) await sleep(5);
    await child.call("stop");
    return (costDelta(before, await server.cost()).cpuMs * 1_000) / jobs;
  } finally {
    await child.kill();
  }
}
