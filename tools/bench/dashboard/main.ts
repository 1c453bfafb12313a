/** `npm run bench:dashboard`: what the pages and read-only commands cost, beside the last release. */
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { cpus, loadavg, tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import { PREVIOUS_VERSION } from "../../../test/compatibility/versions.js";
import { withShop } from "../../shop/database.js";
import { interleave } from "../benchmark.js";
import { startBenchServer } from "../server.js";
import { installApp, openReader, type Reader } from "./reader.js";
import { listInputs, type Read, toRead } from "./reads.js";
import { failureOf, METHOD, type Row, renderRows, type Sample } from "./report.js";
import { openScene, type Scene, type Size } from "./scene.js";

const SIZES: Readonly<Record<string, Size>> = {
  small: { template: "shop10k", title: "10,000 jobs", jobs: 10_000 },
  "300k": { template: "shop300k", title: "300,000 jobs", jobs: 300_000 },
  "3m": { template: "shop3m", title: "3 million jobs", jobs: 3_000_000 },
  queues200: {
    template: "queues200",
    title: "300,000 jobs, and a million waiting jobs in 200 queues",
    jobs: 300_000,
    waiting: 1_000_000,
  },
};

const HELP = `npm run bench:dashboard -- [options]

Measures the dashboard's pages and the read-only commands on the shop of "npm run shop", beside
${PREVIOUS_VERSION}, and prints a Markdown report. Exits with 1 if the source fails or exceeds the cap.

  --sizes A,B    Of small, 300k, 3m and queues200 (default: all but small)
  --pages REGEX  Only the matching pages and commands: '^/' is all pages, '^/$' the overview
  --also INPUT   Add a page or a command: '/search?q=acme', 'jobs --retrying' (repeatable)
  --list         Print the selected pages and commands, and exit
  --rounds N     Measured rounds, after one that warms up (default 3)
  --cap N        Give up on a page or command after N seconds (default 20)
  --stale        Plan with the statistics of a day on which no job waited or failed
  --postgres-js  Use postgres.js instead of node-postgres
  --viewer       Connect with the grants of the viewer role, as a read-only user
  --server URL   Keep the filled shops on this server, as shop10k, shop300k, shop3m and queues200,
                 and reuse those that it has. Only copies of them are changed. It must be
                 PostgreSQL 15 or newer on this machine, with pg_stat_statements preloaded, and
                 the URL a superuser's (default: a temporary server)
  --out FILE     Also write the report to this file, after each size
`;

const { values: options } = parseArgs({
  options: {
    sizes: { type: "string", default: "300k,3m,queues200" },
    pages: { type: "string", default: "" },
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

function positiveInteger(flag: "rounds" | "cap"): number {
  if (/^[1-9]\d*$/.test(options[flag])) return Number(options[flag]);
  throw new Error(`--${flag} must be a positive integer, not "${options[flag]}".`);
}

const rounds = positiveInteger("rounds");
const capSeconds = positiveInteger("cap");
const driver = options["postgres-js"] ? "postgres" : "pg";
const sizes = options.sizes.split(",").map((name) => {
  const size = SIZES[name];
  if (size !== undefined) return size;
  throw new Error(`Unknown size "${name}". Available: ${Object.keys(SIZES).join(", ")}.`);
});
const inputs = [
  ...listInputs(options.viewer).filter((input) => new RegExp(options.pages).test(input)),
  ...options.also,
];
if (inputs.length === 0) throw new Error("--pages matches nothing. --list prints the choices.");
// With an empty URL, the driver would connect to a default server.
if (options.server === "") throw new Error("--server is empty.");

const log = (text: string): void =>
  void process.stderr.write(`${new Date().toISOString().slice(11, 19)}  ${text}\n`);

/** The first Ctrl+C ends the current read, so that the copy of the shop is still dropped. */
const interruption = new AbortController();
process.once("SIGINT", () => interruption.abort(new Error("Interrupted.")));

async function measureOnce(scene: Scene, reader: Reader, read: Read): Promise<Sample> {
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
    .measure(() => reader.read(read, cap.signal))
    .finally(() => clearTimeout(timer));
  await cancelled;
  interruption.signal.throwIfAborted();
  return cap.signal.aborted ? { ...sample, failure: `more than ${capSeconds} s` } : sample;
}

type Side = "source" | "release";

async function measureRow(scene: Scene, readers: Record<Side, Reader>, read: Read): Promise<Row> {
  const samples: Record<Side, Sample[]> = { source: [], release: [] };
  await interleave(["source", "release"] as const, rounds + 1, async (side, round) => {
    if (failureOf(samples[side]) !== undefined) return;
    const sample = await measureOnce(scene, readers[side], read);
    // Round 0 warms up.
    if (round > 0 || sample.failure !== undefined) samples[side].push(sample);
  });
  return { label: read.label, ...samples };
}

async function measureSize(size: Size, serverUrl: string, apps: string): Promise<string> {
  const { stale: isStale, viewer: isViewer } = options;
  await using scene = await openScene(size, { serverUrl, isStale, isViewer, log });
  const open = (side: Side) => openReader(join(apps, side), scene.url, { driver, isViewer });
  const readers = { source: await open("source"), release: await open("release") };
  const rows: Row[] = [];
  try {
    for (const input of inputs) {
      log(`${size.template}: ${input}`);
      rows.push(await measureRow(scene, readers, toRead(input, scene.landmarks)));
    }
  } finally {
    await Promise.all([readers.source.close(), readers.release.close()]);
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
    `Rounds: ${rounds}`,
  ];
  return `# Pages and read-only commands, beside ${PREVIOUS_VERSION}\n\n${facts.join(". ")}.\n\n${METHOD}`;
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
