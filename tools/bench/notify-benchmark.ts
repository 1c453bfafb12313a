import {
  type BenchContext,
  type Benchmark,
  interleave,
  type ResultTable,
  ratio,
  summarize,
} from "./benchmark.js";
import { startChild } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { sleep } from "./deployment.js";
import { DEFAULT_ENTRY } from "./entries.js";
import { prepareDatabase } from "./prepare.js";

const CASES = [
  "no worker, no notifications",
  "every worker busy",
  "a worker that keeps up",
] as const;

/** Measures how much notifying workers slows down producers. */
export const notifyCost: Benchmark = {
  name: "notify",
  title: "Enqueue from 24 callers, by worker state",
  async run(bench): Promise<ResultTable> {
    const rates = new Map(CASES.map((label) => [label, [] as number[]]));
    await interleave(CASES, bench.rounds, async (label, round) => {
      const rate = await measureEnqueueRate(bench, DEFAULT_ENTRY, CASES.indexOf(label));
      rates.get(label)?.push(rate);
      bench.progress(`round ${round + 1}/${bench.rounds}  ${label}: ${Math.round(rate)} commits/s`);
    });
    const base = summarize(rates.get(CASES[0]) ?? []);
    return {
      columns: ["commits/s", "against no worker"],
      rows: [...rates].map(([label, samples]) => ({
        label,
        cells: [summarize(samples), ratio(summarize(samples), base) ?? ""],
      })),
      notes: [
        "Each caller enqueues single jobs in a loop for 4 s, after a 1 s warm-up. In the last row, the worker competes with the callers for CPU.",
      ],
    };
  },
};

/**
 * Returns commits per second of 24 producers. `caseIndex` selects the worker state from `CASES`.
 */
async function measureEnqueueRate(
  bench: BenchContext,
  entry: BenchEntry,
  caseIndex: number,
): Promise<number> {
  const { server, concurrency } = bench;
  await prepareDatabase(bench, entry, "beside");
  const options = { url: server.urlOf("beside"), concurrency: 24, settings: entry.settings };
  const producer = await startChild(entry, options);
  const worker = caseIndex === 0 ? undefined : await startChild(entry, { ...options, concurrency });
  try {
    const isBusy = caseIndex === 1;
    if (isBusy) await producer.call("seed", concurrency);
    await worker?.call("work", { handlerMs: isBusy ? 600_000 : 0 });
    while (isBusy && ((await worker?.call("handled")) ?? 0) < concurrency) await sleep(20);
    await producer.call("enqueueFor", { clients: 24, forMs: 1_000 });
    const { count, elapsedMs } = await producer.call("enqueueFor", { clients: 24, forMs: 4_000 });
    return (count / elapsedMs) * 1_000;
  } finally {
    await worker?.kill();
    await producer.kill();
    await server.drop("beside");
  }
}
