/** `npm run bench:dashboard`: what pages, commands and calls cost, beside the last release. */
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { cpus, loadavg, tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import { PREVIOUS_VERSION } from "../../../test/compatibility/versions.js";
import { withShop } from "../../shop/database.js";
import { interleave } from "../benchmark.js";
import { startDelayProxy } from "../delay.js";
import { startBenchServer } from "../server.js";
import type { DelayProxy } from "../store.js";
import { installApp, openReader, type Reader } from "./reader.js";
import { failureOf, METHOD, type Row, renderRows, type Sample } from "./report.js";
import { openScene, type Scene, type Size } from "./scene.js";
import { isChange, listWork } from "./work.js";

const SIZES: Readonly<Record<string, Size>> = {
  "40k": {
    template: "shop40k",
    title: "40,000 jobs in 20 queues, a quarter of them waiting",
    jobs: 33_100,
    waiting: 6_900,
    queues: 15,
  },
  "400k": {
    template: "shop400k",
    title: "400,000 jobs in 200 queues, a quarter of them waiting",
    jobs: 328_000,
    waiting: 72_000,
    queues: 195,
  },
  "3m": { template: "shop3m", title: "3 million jobs", jobs: 3_000_000 },
  queues200: {
    template: "queues200",
    title: "300,000 jobs, and a million waiting jobs in 200 queues",
    jobs: 300_000,
    waiting: 1_000_000,
  },
};

const HELP = `npm run bench:dashboard -- [options]

Measures every page, command, admin method and test helper on the shop of "npm run shop", beside
${PREVIOUS_VERSION}, and prints a Markdown report. Exits with 1 if the source fails or exceeds the cap.

  --sizes A,B    Of 40k, 400k, 3m and queues200 (default: the first two)
  --seed N       The seed of the shop's history (default 1)
  --only REGEX   Only the matching work: '^/' is all pages, '^/$' the overview, '\\(' all calls
  --also INPUT   Add a page or a command: '/search?q=acme', 'jobs --retrying' (repeatable)
  --list         Print the selected work, and exit
  --rounds N     Measured rounds, after one that warms up (default 3)
  --cap N        Give up on a page, command or call after N seconds (default 20)
  --stale        Plan with the statistics of a day on which no job waited or failed
  --postgres-js  Use postgres.js instead of node-postgres
  --viewer       Connect with the grants of the viewer role, as a read-only user
  --server URL   Keep the filled shops on this server, with names such as shop40k_1, and reuse those
                 that it has. Only copies of them are changed. It must be PostgreSQL 15 or newer
                 on this machine, with pg_stat_statements preloaded, and the URL a superuser's
                 (default: a temporary server)
  --out FILE     Also write the report to this file, after each size
`;

const { values: options } = parseArgs({
  options: {
    sizes: { type: "string", default: "40k,400k" },
    seed: { type: "string", default: "1" },
    only: { type: "string", default: "" },
    also: { type: "string", multiple: true, default: [] },
    list: { type: "boolean", default: false },
    rounds: { type: "string", default: "3" },
    cap: { type: "string", default: "20" },
    stale: { type: "boolean", default: false },
    "postgres-js": { type: "boolean", default: false },
    viewer: { type: "boolean", default: false },
    server: { type: "string" },
    out: { type: "string" },
    help: { type: "boolean", short: "h", default: false },
  },
});

function positiveInteger(flag: "rounds" | "cap" | "seed"): number {
  if (/^[1-9]\d*$/.test(options[flag])) return Number(options[flag]);
  throw new Error(`--${flag} must be a positive integer, not "${options[flag]}".`);
}

const rounds = positiveInteger("rounds");
const capSeconds = positiveInteger("cap");
const seed = positiveInteger("seed");
const driver = options["postgres-js"] ? "postgres" : "pg";
const sizes = options.sizes.split(",").map((name) => {
  const size = SIZES[name];
  if (size !== undefined) return { ...size, seed, template: `${size.template}_${seed}` };
  throw new Error(`Unknown size "${name}". Available: ${Object.keys(SIZES).join(", ")}.`);
});
const inputs = [
  ...listWork(options.viewer).filter((input) => new RegExp(options.only).test(input)),
  ...options.also,
];
if (inputs.length === 0) throw new Error("--only matches nothing. --list prints the choices.");
// With an empty URL, the driver would connect to a default server.
if (options.server === "") throw new Error("--server is empty.");

const log = (text: string): void =>
  void process.stderr.write(`${new Date().toISOString().slice(11, 19)}  ${text}\n`);

/** The first Ctrl+C ends the current read, so that the copy of the shop is still dropped. */
const interruption = new AbortController();
process.once("SIGINT", () => interruption.abort(new Error("Interrupted.")));

async function measureOnce(
  scene: Scene,
  reader: Reader,
  label: string,
): Promise<Omit<Sample, "trips">> {
  const cap = new AbortController();
  let cancelled: Promise<void> | undefined;
  let timer: NodeJS.Timeout;
  // Repeats, because a page may go on to its next statement.
  const giveUp = (): void => {
    cap.abort();
    cancelled = scene.cancelStatements();
    timer = setTimeout(giveUp, 1_000);
  };
  timer = setTimeout(giveUp, capSeconds * 1_000);
  const sample = await scene
    .measure(() => reader.read(label, scene.idOf, cap.signal))
    .finally(() => clearTimeout(timer));
  await cancelled;
  interruption.signal.throwIfAborted();
  return cap.signal.aborted ? { ...sample, failure: `more than ${capSeconds} s` } : sample;
}

type Side = "source" | "release";

/** Long enough that round trips which are sent together overlap. */
const DELAY_MS = 3;

function countSequential(startsMs: readonly number[]): number {
  let lastMs = Number.NEGATIVE_INFINITY;
  return startsMs.filter((atMs) => atMs - lastMs >= DELAY_MS && (lastMs = atMs)).length;
}

interface Stage {
  readonly scene: Scene;
  readonly proxy: DelayProxy;
  readonly readers: Record<Side, Record<"direct" | "delayed", Reader>>;
}

async function measureRow({ scene, proxy, readers }: Stage, label: string): Promise<Row> {
  const samples: Record<Side, Sample[]> = { source: [], release: [] };
  const trips = { source: 0, release: 0 };
  await interleave(["source", "release"] as const, rounds + 1, async (side, round) => {
    if (failureOf(samples[side]) !== undefined) return;
    if (isChange(label)) await scene.prepareChange();
    // Round 0 warms up, and counts the round trips.
    const stopRecording = round === 0 ? await proxy.recordRoundTrips() : undefined;
    const sample = await measureOnce(
      scene,
      readers[side][round === 0 ? "delayed" : "direct"],
      label,
    );
    if (stopRecording) trips[side] = countSequential(await stopRecording());
    if (round > 0 || sample.failure !== undefined)
      samples[side].push({ ...sample, trips: trips[side] });
  });
  return { label, ...samples };
}

async function measureSize(size: Size, serverUrl: string, apps: string): Promise<string> {
  const { stale: isStale, viewer: isViewer } = options;
  await using scene = await openScene(size, { serverUrl, isStale, isViewer, log });
  const proxy = await startDelayProxy({ urlOf: () => scene.url }, DELAY_MS);
  const open = async (side: Side) => ({
    direct: await openReader(join(apps, side), scene.url, { driver, isViewer }),
    delayed: await openReader(join(apps, side), proxy.urlOf(""), { driver, isViewer }),
  });
  const readers = { source: await open("source"), release: await open("release") };
  const rows: Row[] = [];
  try {
    for (const label of inputs) {
      log(`${size.template}: ${label}`);
      rows.push(await measureRow({ scene, proxy, readers }, label));
    }
  } finally {
    const opened = Object.values(readers).flatMap((each) => Object.values(each));
    await Promise.all(opened.map((reader) => reader.close()));
    await proxy.dispose();
  }
  if (rows.some(({ source }) => failureOf(source) !== undefined)) process.exitCode = 1;
  const age = `The shop was filled ${scene.ageHours.toFixed(1)} hours before.`;
  return `## ${size.title}\n\n${age}\n\n${renderRows(rows)}`;
}

async function describeRun(serverUrl: string): Promise<string> {
  const text =
    "select current_setting('server_version') as version, current_setting('shared_buffers') as buffers";
  const { rows } = await withShop(serverUrl, (db) => db.$client.query(text));
  const commit = execFileSync("git", ["describe", "--always", "--dirty"], { encoding: "utf8" });
  const facts = [
    `Source: ${commit.trim()}`,
    `PostgreSQL ${rows[0].version} with ${rows[0].buffers} of shared buffers`,
    `${cpus().length} × ${cpus()[0]?.model}, load ${loadavg()[0]?.toFixed(1)} at the start`,
    `Driver: ${options["postgres-js"] ? "postgres.js" : "node-postgres"}`,
    `Role: ${options.viewer ? "viewer" : "owner"}`,
    `Statistics: ${options.stale ? "stale" : "fresh"}`,
    `Seed: ${seed}`,
    `Rounds: ${rounds}`,
  ];
  return `# Pages, commands and calls, beside ${PREVIOUS_VERSION}\n\n${facts.join(". ")}.\n\n${METHOD}`;
}

async function measureAll(serverUrl: string): Promise<void> {
  const apps = mkdtempSync(join(tmpdir(), "drizzle-queue-bench-"));
  process.once("exit", () => rmSync(apps, { recursive: true, force: true }));
  let report = "";
  const publish = (section: string): void => {
    process.stdout.write(`${section}\n\n`);
    report += `${section}\n\n`;
    if (options.out !== undefined) writeFileSync(options.out, `${report.trimEnd()}\n`);
  };
  publish(await describeRun(serverUrl));
  await installApp(join(apps, "source"), driver);
  await installApp(join(apps, "release"), driver, PREVIOUS_VERSION);
  for (const size of sizes) publish(await measureSize(size, serverUrl, apps));
}

if (options.help) process.stdout.write(HELP);
else if (options.list) process.stdout.write(`${inputs.join("\n")}\n`);
else if (options.server !== undefined) await measureAll(options.server);
else {
  const server = await startBenchServer(false);
  try {
    await measureAll(server.directUrl);
  } finally {
    await server.dispose();
  }
}
