import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import {
  cpSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
} from "vitest";
import { freePort } from "../../examples/support/postgres-server.js";
import { parseFileName } from "../docs/compile.js";
import { codeBlocks, readPage } from "../docs/pages.js";
import { packTarball } from "../package/consumer-project.js";
import { createEmptyDatabase, type TestDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { type Image, npmEnvironment, runDockerfile } from "./run-dockerfile.js";

const apps = fileURLToPath(new URL("../../examples/apps/", import.meta.url));
const running = new Set<ChildProcess>();
let folder: string;
let tarball: string;
let database: TestDatabase;

beforeAll(async () => {
  folder = mkdtempSync(join(realpathSync(tmpdir()), "drizzle-queue-apps-"));
  tarball = packTarball();
  database = await createEmptyDatabase();
}, 300_000);

afterEach(async () => {
  for (const child of running) child.kill("SIGKILL");
  await database.pool.query(
    "drop schema public cascade; create schema public; drop schema if exists drizzle cascade",
  );
});

afterAll(async () => {
  rmSync(folder, { recursive: true, force: true });
  rmSync(dirname(tarball), { recursive: true, force: true });
  await database.drop();
}, 300_000);

/** Copies and installs an example app, following its README. */
function install(name: string): string {
  const app = join(folder, name);
  const made = ["node_modules", ".next", "dist", "drizzle", ".env"];
  cpSync(join(apps, name), app, {
    recursive: true,
    filter: (path) => !made.includes(basename(path)),
  });
  cpSync(tarball, join(app, "drizzle-queue.tgz"));
  // Unlike the `npm install` of their READMEs, this fails if a lock file is out of date.
  npm(app, "ci");
  return app;
}

/** Runs npm in an app's folder. On failure, the error includes npm's output. */
function npm(app: string, ...args: readonly string[]): void {
  const urls = { DATABASE_URL: database.url, OWNER_DATABASE_URL: database.url };
  const env = { ...npmEnvironment(), ...ENVIRONMENT, ...urls };
  const { status, stdout, stderr } = spawnSync("npm", args, { cwd: app, env, encoding: "utf8" });
  expect(status, `npm ${args.join(" ")}\n${stdout}${stderr}`).toBe(0);
}

const ENVIRONMENT = {
  NODE_ENV: undefined,
  NO_COLOR: "1",
  NEXT_TELEMETRY_DISABLED: "1",
  CRON_SECRET: "of the cron service",
  DASHBOARD_PASSWORD: "open sesame",
  VERCEL: undefined,
};

/** Starts one of the app's processes and captures its output. */
function start(
  cwd: string,
  [program = "", ...args]: readonly string[],
  env: NodeJS.ProcessEnv = {},
) {
  const child = spawn(program === "node" ? process.execPath : program, args, {
    cwd,
    env: { ...process.env, ...ENVIRONMENT, DATABASE_URL: database.url, PORT: "0", ...env },
    stdio: ["ignore", "pipe", "pipe"],
  });
  running.add(child);
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
  const ended = once(child, "close").finally(() => running.delete(child));
  const stop = async () => {
    child.kill("SIGTERM");
    const [code] = await ended;
    return { code, output };
  };
  return { output: () => output, ended, stop };
}

const post = (url: string, body: unknown): Promise<Response> =>
  fetch(url, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  });

const enqueueWelcome = (name: string): Promise<unknown> =>
  database.pool.query(
    `with added as (insert into users (name) values ($1) returning id)
     insert into queue_jobs (queue, name, payload) select 'default', 'welcome', jsonb_build_object('userId', id) from added`,
    [name],
  );

type Process = ReturnType<typeof start>;

const buildImage = (app: string): Image =>
  runDockerfile(app, mkdtempSync(join(folder, "stages-")))();

/** Locks the table `letters`, which holds up the jobs and requests that use it until `release`. */
async function lockLetters() {
  const client = await database.pool.connect();
  await client.query("begin; lock table letters");
  return {
    untilBlocked: (count: number) =>
      waitUntil(`${count} statements wait for the lock`, async () => {
        const { rows } = await database.pool.query(
          `select from pg_locks where relation = 'letters'::regclass and not granted
             and database = (select oid from pg_database where datname = current_database())`,
        );
        return rows.length === count;
      }),
    async release() {
      await client.query("rollback");
      client.release();
    },
  };
}

const isRefused = (origin: string): Promise<boolean> =>
  new Promise((resolve) => {
    const socket = connect(Number(new URL(origin).port), "127.0.0.1");
    socket.on("error", () => resolve(true));
    socket.on("connect", () => {
      socket.destroy();
      resolve(false);
    });
  });

const untilStopping = (worker: Process) =>
  waitUntil("the worker is stopping", () => worker.output().includes("for 1 running job"));

async function expectLetterWrittenInOneAttempt(): Promise<void> {
  const { rows } = await database.pool.query(
    `select status, attempts, (select count(*)::int from letters) as letters
     from queue_jobs where name = 'welcome'`,
  );
  expect(rows).toEqual([{ status: "done", attempts: 1, letters: 1 }]);
}

interface Deployment {
  readonly server: Process;
  /** Absent if the server runs the jobs. */
  readonly worker?: Process;
  readonly origin: string;
  /** The path that signs a user up, and one that reads the letters. */
  readonly paths: readonly [signUp: string, letters: string];
}

/** Sends SIGTERM during a request and a job, checks that both finish, and returns the exit codes. */
async function stopWhileBusy({ server, worker, origin, paths }: Deployment) {
  const lock = await lockLetters();
  expect((await post(origin + paths[0], { name: "Ada" })).status).toBe(201);
  const request = fetch(origin + paths[1]).then(async (response) => {
    await response.text();
    return response.status;
  });
  await lock.untilBlocked(2);

  const stopped = Promise.all([server.stop(), worker?.stop()]);
  await waitUntil("the server refuses new connections", () => isRefused(origin));
  if (worker) await untilStopping(worker);
  await lock.release();

  expect(await request).toBe(200);
  const ends = await stopped;
  await expectLetterWrittenInOneAttempt();
  return { server: ends[0].code, worker: ends[1]?.code };
}

describe("the Next.js example", () => {
  const paths = ["/api/users", "/"] as const;
  const [serverCommand = [], workerCommand = []] =
    codeBlocks(readPage("docs/guide/nextjs.md"))
      .find(({ code }) => code.includes("next start"))
      ?.code.split("\n")
      .map((line) => line.split(" ")) ?? [];
  let app: string;

  beforeAll(() => {
    app = install("nextjs");
    npm(app, "run", "build");
  }, 600_000);
  beforeEach(() => npm(app, "run", "migrate"), 120_000);

  async function startNext(env?: NodeJS.ProcessEnv) {
    const server = start(app, [...serverCommand, "--hostname", "127.0.0.1"], env);
    const address = () => /http:\/\/127\.0\.0\.1:\d+/.exec(server.output())?.[0];
    return { server, origin: await waitUntil("the server is listening", address) };
  }

  test("with a worker process, finishes a request and a job on SIGTERM", async () => {
    const worker = start(app, workerCommand);
    const codes = await stopWhileBusy({ ...(await startNext()), worker, paths });
    expect(codes).toEqual({ server: 143, worker: 0 });
    const { rows } = await database.pool.query("select name from queue_schedules");
    expect(rows).toEqual([{ name: "daily" }]);
  });

  test("with a drain, finishes a request and a job on SIGTERM", async () => {
    const codes = await stopWhileBusy({ ...(await startNext({ VERCEL: "1" })), paths });
    expect(codes.server).toBe(143);
  });

  test("with a drain, runs jobs after responses and from its cron route, and serves the dashboard", async () => {
    const { server, origin } = await startNext({ VERCEL: "1" });
    const page = async () => (await fetch(origin)).text();

    // The route handler enqueues a job, which runs right after the response.
    expect((await post(`${origin}/api/users`, { name: "" })).status).toBe(400);
    expect((await post(`${origin}/api/users`, { name: "Ada" })).status).toBe(201);
    await waitUntil("Ada has her letter", async () =>
      (await page()).includes("So good to have you, Ada!"),
    );

    // Submit the server action's form as a browser without JavaScript would.
    const form = new FormData();
    for (const [, name = ""] of (await page()).matchAll(/<input type="hidden" name="([^"]+)"/g))
      form.set(name, "");
    form.set("name", "Ben");
    expect(
      (await fetch(origin, { method: "POST", headers: { origin }, body: form })).status,
    ).toBeLessThan(400);
    await waitUntil("Ben has his letter", async () =>
      (await page()).includes("So good to have you, Ben!"),
    );

    // The cron route picks up jobs that no request drains, such as retries.
    const drain = (secret: string) =>
      fetch(`${origin}/api/drain`, { headers: { authorization: `Bearer ${secret}` } });
    // Wait for the drains of the earlier requests, which would otherwise take the next job. Next.js
    // creates one drain per route, and each queries the app's pool once more after its worker stops.
    await waitUntil("no drain is running", async () => {
      const { rows } = await database.pool.query(
        `select from pg_stat_activity
       where datname = current_database() and backend_type = 'client backend' and application_name <> 'test'
         and (application_name like 'drizzle-queue%' or state <> 'idle' or state_change > now() - interval '1 second')`,
      );
      return rows.length === 0;
    });
    await enqueueWelcome("Cleo");
    expect((await drain("of nobody")).status).toBe(403);
    expect(await page()).not.toContain("So good to have you, Cleo!");
    const answer = await drain(ENVIRONMENT.CRON_SECRET);
    expect(await answer.json()).toMatchObject({ done: 1, failed: 0 });
    expect(await page()).toContain("So good to have you, Cleo!");

    const dashboard = (password: string) =>
      fetch(`${origin}/admin/queue/jobs?status=done`, {
        headers: { authorization: `Basic ${btoa(`admin:${password}`)}` },
      });
    expect((await dashboard("undefined")).status).toBe(401);
    expect(await (await dashboard(ENVIRONMENT.DASHBOARD_PASSWORD)).text()).toContain("welcome");
    await server.stop();
  });

  test("passes its own test, and leaves the development database alone", async () => {
    const url = new URL(database.url);
    url.pathname += "_test";
    await database.pool.query(`create database ${database.name}_test`);
    onTestFinished(async () => {
      await database.pool.query(`drop database ${database.name}_test with (force)`);
    });
    await database.pool.query("insert into users (name) values ('Dora')");

    const vitest = start(app, ["npm", "test"], { TEST_DATABASE_URL: url.href });
    expect(await vitest.ended, vitest.output()).toEqual([0, null]);
    expect(vitest.output()).toMatch(/Tests +1 passed/);
    expect((await database.pool.query("select name from users")).rows).toEqual([{ name: "Dora" }]);
  });

  const pages = ["docs/guide/deploying.md", "docs/reference/runtimes.md"];
  const blocks = pages.flatMap((path) => codeBlocks(readPage(path)));
  const [built, bundled] = blocks.filter(({ code }) => code.startsWith("FROM "));

  /** Copies the app, and adds the manual's files and an email template in JSX. */
  function createDockerContext(dockerfile = ""): string {
    const context = mkdtempSync(join(folder, "context-"));
    const filter = (path: string) => !["node_modules", ".next"].includes(basename(path));
    cpSync(app, context, { recursive: true, filter });
    const entry = blocks.find(({ code }) => code.includes("/main.ts\n"))?.code ?? "";
    const handlers = "src/server/queue/handlers.ts";
    const files = {
      Dockerfile: dockerfile,
      ".dockerignore": "node_modules\n.env*\n",
      [parseFileName(entry) ?? ""]: entry,
      "src/server/letter.tsx": `import { renderToStaticMarkup } from "react-dom/server";
        export const renderLetter = (name: string) => renderToStaticMarkup(<p>{name}</p>);`,
      [handlers]: `import { renderLetter } from "@/server/letter";
        ${readFileSync(join(app, handlers), "utf8").replace(/body = .*/, "body = renderLetter(user.name);")}`,
    };
    for (const [name, text] of Object.entries(files)) writeFileSync(join(context, name), text);
    if (dockerfile.includes("drizzle-queue build"))
      npm(context, "install", "--save-dev", "--package-lock-only", "@vercel/nft");
    return context;
  }

  test.for([
    { kind: "a built folder", dockerfile: built?.code },
    { kind: "a bundle", dockerfile: bundled?.code },
  ])(
    "in the manual's image with $kind, the worker renders JSX and finishes its job on SIGTERM",
    async ({ dockerfile }) => {
      const image = buildImage(
        createDockerContext(dockerfile?.replace("8080", `127.0.0.1:${await freePort()}`)),
      );
      const lock = await lockLetters();
      await enqueueWelcome("Ada");
      const worker = start(image.folder, image.command, { NODE_ENV: "production" });
      await lock.untilBlocked(1);

      const stopped = worker.stop();
      await untilStopping(worker);
      await lock.release();

      expect(await stopped).toMatchObject({ code: 0 });
      await expectLetterWrittenInOneAttempt();
      const { rows } = await database.pool.query("select body from letters");
      expect(rows).toEqual([{ body: "<p>Ada</p>" }]);
    },
  );
});

test("the Hono example runs from the Dockerfile's output, and finishes a request and a job on SIGTERM", async () => {
  const app = install("hono");
  npm(app, "run", "migrate");
  const image = buildImage(app);
  const { text: readme } = readPage("examples/apps/hono/README.md");
  const [workerCommand = ""] = /node_modules\/\.bin\/drizzle-queue .*/.exec(readme) ?? [];
  const server = start(image.folder, image.command);
  const worker = start(image.folder, workerCommand.split(" "));
  const port = await waitUntil(
    "the server is listening",
    () => /port (\d+)/.exec(server.output())?.[1],
  );
  const origin = `http://127.0.0.1:${port}`;

  expect((await post(`${origin}/users`, { name: "" })).status).toBe(400);
  const codes = await stopWhileBusy({ server, worker, origin, paths: ["/users", "/letters"] });
  expect(codes).toEqual({ server: 0, worker: 0 });
});

// saas.heavy.test.ts tests this app's behaviour, using this project's dependencies.
test("the multi-tenant example installs, migrates and builds with its own configuration", () => {
  const app = install("saas");
  npm(app, "run", "migrate");
  npm(app, "run", "build");
  expect(readdirSync(join(app, "dist"))).toEqual(
    expect.arrayContaining(["server.js", "worker.js"]),
  );
}, 300_000);
