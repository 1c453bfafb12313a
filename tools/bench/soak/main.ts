/** `npm run soak`: runs mixed jobs for a long time, and plots what should level off. */
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import { killChildren } from "../child.js";
import { startDelayProxy } from "../delay.js";
import { checkEffects } from "../effects.js";
import { formatNumber } from "../markdown.js";
import { startBenchServer } from "../server.js";
import { renderPlot } from "./plot.js";
import { type SoakOptions, SoakRun } from "./run.js";
import type { SoakSample } from "./sample.js";

const DATABASE = "soak";
const SAMPLES_FILE = "tools/bench/dist/soak.json";

/** PostgreSQL's defaults. The benchmarks postpone checkpoints, but a long run must include them. */
const CHECKPOINTS = { max_wal_size: "1GB", checkpoint_timeout: "5min" };

const HELP: string = `npm run soak -- [options]

  --minutes N        Duration (default 60)
  --rate N           Jobs enqueued per second (default 300)
  --delay MS         Latency to add to each round trip (default 30)
  --retention S      Seconds to keep finished jobs, keys and the journal (default 60)
  --deploy-every S   Seconds between rolling deploys (default 300)
  --out FILE         The plot, updated after each sample (default tools/bench/dist/soak.svg)

The samples, with figures for each table, are written to ${SAMPLES_FILE}.
`;

const { values: flags } = parseArgs({
  options: {
    minutes: { type: "string", default: "60" },
    rate: { type: "string", default: "300" },
    delay: { type: "string", default: "30" },
    retention: { type: "string", default: "60" },
    "deploy-every": { type: "string", default: "300" },
    out: { type: "string", default: "tools/bench/dist/soak.svg" },
    help: { type: "boolean", short: "h", default: false },
  },
});

const log = (text: string): void => void process.stderr.write(`${text}\n`);

function positive(flag: keyof typeof flags): number {
  const value = Number(flags[flag]);
  if (Number.isFinite(value) && value > 0) return value;
  throw new Error(`Invalid --${flag} ${flags[flag]}. Expected a positive number.`);
}

/** Saves after each sample, so that a failed or interrupted run keeps its evidence. */
function createRecorder(minutes: number): Pick<SoakOptions, "onSample" | "onDeploy"> {
  const samples: SoakSample[] = [];
  const deployMinutes: number[] = [];
  for (const file of [flags.out, SAMPLES_FILE]) mkdirSync(dirname(file), { recursive: true });
  return {
    onDeploy: (minute) => void deployMinutes.push(minute),
    onSample(sample) {
      samples.push(sample);
      const jobs = `${formatNumber(sample.enqueued)} jobs`;
      const title = `${jobs}, ${flags.delay} ms from the database, kept for ${flags.retention} s`;
      const plot = { title, minutes, samples, deployMinutes };
      writeFileSync(flags.out, renderPlot(plot));
      writeFileSync(SAMPLES_FILE, JSON.stringify(plot));
      const rows = formatNumber(sample.tables.reduce((sum, { liveRows }) => sum + liveRows, 0));
      log(
        `${sample.minute.toFixed(1)} min: ${jobs}, ${rows} live rows, median start after ${formatNumber(sample.startP50Ms)} ms`,
      );
    },
  };
}

async function main(): Promise<void> {
  const delayMs = positive("delay");
  const minutes = positive("minutes");
  const options = {
    minutes,
    jobsPerSecond: positive("rate"),
    retentionSeconds: positive("retention"),
    deploySeconds: positive("deploy-every"),
    ...createRecorder(minutes),
  };
  const server = await startBenchServer(true, CHECKPOINTS);
  log(`Started PostgreSQL ${server.version}; the workers run on Node ${process.version}`);
  await server.create(DATABASE);
  const delay = await startDelayProxy(server, delayMs);
  const observer = await server.connect(DATABASE);
  try {
    const soak = new SoakRun({ ...options, url: delay.urlOf(DATABASE), observer });
    await soak.run();
    await checkEffects(server.urlOf(DATABASE), "The long run", soak.expectedEffects);
    log(
      `All ${formatNumber(soak.enqueued)} jobs have finished, and each of their ${formatNumber(soak.expectedEffects)} effects was written once. See ${flags.out}.`,
    );
  } catch (error) {
    // Print this first, because the remaining loops fail too once their processes are killed.
    log(String((error as Error).stack));
    process.exitCode = 1;
  }
  killChildren();
  await observer.end();
  await delay.dispose();
  await server.dispose();
  process.exit();
}

if (flags.help) process.stdout.write(HELP);
else await main();
