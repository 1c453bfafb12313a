import { type BenchContext, type Benchmark, type ResultTable, summarize } from "./benchmark.js";
import { type Child, startChild } from "./child.js";
import type { BenchEntry } from "./contender.js";
import { untilHandled } from "./deployment.js";
import { DEFAULT_ENTRY } from "./entries.js";
import { prepareDatabase } from "./prepare.js";

const PER_SECOND = 10;
const WINDOWS = 6;
const ENTRY: BenchEntry = { ...DEFAULT_ENTRY, module: "contenders/mixed.ts" };

/** Measures whether a worker leaks memory under a steady load of steps and commits. */
export const steadyMemory: Benchmark = {
  name: "memory-steps",
  title: "A worker's memory under a steady stream of steps and commits",
  async run(bench): Promise<ResultTable> {
    const { server, concurrency } = bench;
    await prepareDatabase(bench, ENTRY, "memory");
    const options = { url: server.urlOf("memory"), concurrency, settings: ENTRY.settings };
    const producer = await startChild(ENTRY, options);
    const worker = await startChild(ENTRY, options, ["--expose-gc"]);
    try {
      await worker.call("work", { handlerMs: 0 });
      return {
        columns: ["functions so far", "heap, MiB", "resident, MiB", "cores in use"],
        rows: await measureWindows(bench, producer, worker),
        notes: [
          `${PER_SECOND} functions per second for ${bench.seconds} s. Each runs two steps (one with a timeout and an abort listener) and a \`step.commit\`, and completes by \`commit\`. Of every ten, one retries a step, one receives a message, one sleeps and one awaits a child. Measured once.`,
          "Heap is read after a garbage collection at the end of each window. It includes compiled code, which grows until the JIT has finished optimising. Cores covers producer, worker and server.",
        ],
      };
    } finally {
      await producer.kill();
      await worker.kill();
      await server.drop("memory");
    }
  },
};

const windowLabel = (window: number): string => `window ${window} of ${WINDOWS}`;

async function measureWindows(
  bench: BenchContext,
  producer: Child,
  worker: Child,
): Promise<ResultTable["rows"]> {
  const read = async () => {
    const usage = await worker.call("usage");
    const othersMs = (await producer.call("usage")).cpuMs + (await bench.server.cost()).cpuMs;
    return { ...usage, cpuMs: usage.cpuMs + othersMs, atMs: performance.now() };
  };
  const count = Math.ceil((PER_SECOND * bench.seconds) / WINDOWS);
  const rows: ResultTable["rows"][number][] = [];
  let before = await read();
  for (let window = 1; window <= WINDOWS; window += 1) {
    // Reuse job numbers in each window, or the harness's array of start times would grow the heap.
    await producer.call("produce", { count, perSecond: PER_SECOND });
    await untilHandled(worker, window * count, 60_000);
    const handled = await worker.call("handled");
    if (handled !== window * count)
      throw new Error(`Only ${handled} of ${window * count} functions finished.`);
    const now = await read();
    const cores = (now.cpuMs - before.cpuMs) / (now.atMs - before.atMs);
    const values = [handled, now.heapBytes / 2 ** 20, now.rssBytes / 2 ** 20, cores];
    const label = windowLabel(window);
    rows.push({ label, cells: values.map((value) => summarize([value])) });
    bench.progress(`${label}: heap ${(now.heapBytes / 2 ** 20).toFixed(2)} MiB`);
    before = now;
  }
  return rows;
}
