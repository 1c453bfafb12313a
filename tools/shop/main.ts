/** `npm run shop`: a realistic app, for looking at the dashboard and the command line at size. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import process from "node:process";
import { parseArgs } from "node:util";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import { startPostgresServer } from "../../examples/support/postgres-server.js";
import { DASHBOARD_OPTIONS } from "./dashboard.js";
import { assertShop, findLandmarks, type ShopDatabase, withShop } from "./database.js";
import { fillShop, MIN_JOBS } from "./fill.js";
import { runLive } from "./worker.js";

const HELP = `npm run shop -- [options]

Fills a database with a shop's jobs, and serves its dashboard on this machine until Ctrl+C.

  --jobs N      The number of jobs, from ${MIN_JOBS} (default 300000). About 1% have failed, and up
                to 28,000 wait behind limits
  --waiting N   Add N waiting jobs in 200 more queues, such as 1000000 (default 0)
  --seed N      The same seed gives the same week of history, ending now (default 1)
  --url URL     Fill this empty database, and keep it (default: a temporary server)
  --reuse       Do not fill: the database of --url is a shop already
  --fill-only   Exit when the database of --url is filled
  --live        Run the workers, and place an order every three seconds
  --port N      The dashboard's port (default: any free one)

Try the searches 8812, ORD-8812, pat@example.com and "tenant:acme status:failed since:4h".
`;

const print = (text: string): void => void process.stdout.write(`${text}\n`);

function parseOptions() {
  const { values } = parseArgs({
    options: {
      jobs: { type: "string" },
      waiting: { type: "string" },
      seed: { type: "string" },
      url: { type: "string" },
      reuse: { type: "boolean", default: false },
      "fill-only": { type: "boolean", default: false },
      live: { type: "boolean", default: false },
      port: { type: "string" },
      help: { type: "boolean", short: "h", default: false },
    },
  });
  const integer = (flag: "jobs" | "waiting" | "seed" | "port", fallback: number, min = 0) => {
    const text = values[flag] ?? String(fallback);
    if (/^\d{1,9}$/.test(text) && Number(text) >= min) return Number(text);
    throw new Error(`--${flag} must be an integer from ${min}, not "${text}".`);
  };
  if ((values.reuse || values["fill-only"]) && values.url === undefined)
    throw new Error("--reuse and --fill-only need --url.");
  // With an empty URL, the driver would connect to a default server.
  if (values.url === "") throw new Error("--url is empty.");
  if (values.reuse && (values.jobs ?? values.waiting ?? values.seed) !== undefined)
    throw new Error("--reuse fills nothing, so it takes no --jobs, --waiting or --seed.");
  const size = {
    jobs: integer("jobs", 300_000, MIN_JOBS),
    waiting: integer("waiting", 0),
    seed: integer("seed", 1),
  };
  return { ...values, size, port: integer("port", 0) };
}

type Options = ReturnType<typeof parseOptions>;

async function serve(db: ShopDatabase, { port, live }: Options): Promise<void> {
  const landmarks = await findLandmarks(db);
  const dashboard = createDashboard({ ...DASHBOARD_OPTIONS, db });
  const server = createServer(nodeListener(dashboard)).listen(port, "127.0.0.1").unref();
  await once(server, "listening");
  await using _workers = live ? await runLive(db) : undefined;
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  for (const [landmark, id] of landmarks) print(`  ${landmark.padEnd(28)}${origin}/jobs/${id}`);
  print(`Serving ${origin}/ from process ${process.pid}. Press Ctrl+C to stop.`);
  await once(server.ref(), "close");
}

async function run(options: Options): Promise<void> {
  const url = options.url ?? (await startPostgresServer()).url;
  if (options.url === undefined) print(`Temporary database: ${url}`);
  const onStage = (stage: string) =>
    print(`${process.uptime().toFixed(0).padStart(4)} s  ${stage}`);
  await withShop(url, async (db) => {
    await (options.reuse ? assertShop(db) : fillShop(db, { ...options.size, onStage }));
    if (!options["fill-only"]) await serve(db, options);
  });
}

// Exiting removes a temporary server. The leases of running jobs expire, as after a crash.
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => process.exit(130));

try {
  const options = parseOptions();
  if (options.help) process.stdout.write(HELP);
  else await run(options);
} catch (error) {
  process.stderr.write(`${error instanceof Error ? error.message : String(error)}\n`);
  process.exit(1);
}
