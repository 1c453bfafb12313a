import { OURS } from "./app-entries.js";
import { type Benchmark, interleave } from "./benchmark.js";
import { drainOnce } from "./drain.js";
import { FASTEST_DBOS, workloadEntry } from "./entries.js";
import { createSamples } from "./samples.js";
import { DIRECT_SETUPS, entriesOf, onSetup, pair, roundsByEntry, withRatios } from "./setups.js";

const CONCURRENCY = 200;

/** Drains durable functions on every driver, beside DBOS. */
export const threeSteps: Benchmark = {
  name: "steps",
  title: "Functions of three steps",
  delayMs: 2,
  async run(bench) {
    const ours = workloadEntry(OURS.name, { does: "three steps" });
    const pairs = DIRECT_SETUPS.map((setup) => pair(bench, onSetup(ours, setup), FASTEST_DBOS));
    const jobs = Math.ceil(bench.jobs * 0.08);
    const peerJobs = Math.ceil(bench.jobs * 0.012);
    const samples = createSamples(bench);
    await interleave(entriesOf(bench, pairs), roundsByEntry(bench, pairs), async (entry) => {
      const run = await drainOnce({ ...bench, concurrency: CONCURRENCY }, entry, {
        ...(entry === FASTEST_DBOS ? { jobs: peerJobs, warmUp: CONCURRENCY } : { jobs }),
        capMs: 120_000,
      });
      if (!run.isComplete || run.repeated > 0)
        throw new Error(
          `${entry.name}: ${run.handled} handler calls, including ${run.repeated} duplicates.`,
        );
      samples.add(entry.name, {
        "jobs/s": run.jobsPerSecond,
        "server CPU, µs/job": run.serverCpuUs,
        "node CPU, µs/job": run.nodeCpuUs,
      });
    });
    const table = samples.result([
      `One process runs ${jobs} functions (DBOS: ${peerJobs}) of three empty steps, with concurrency ${CONCURRENCY}, and keeps the rows.`,
      "DBOS runs on node-postgres, the only driver that it supports. It is fastest with a pool of 100, and when a function is called directly, which records its start instead of claiming it.",
    ]);
    return withRatios(table, ["jobs/s"], "DBOS", pairs);
  },
};
