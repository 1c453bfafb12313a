/** Replays the manual's Dockerfiles on the example apps. File owners matter only in a run as root. */
import { execSync, spawn } from "node:child_process";
import { once } from "node:events";
import {
  chmodSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  realpathSync,
  rmSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { basename, delimiter, dirname, join } from "node:path";
import process from "node:process";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { freePort } from "../../examples/support/postgres-server.js";
import { type Image, npmEnvironment, runDockerfile } from "../examples/run-dockerfile.js";
import { packTarball } from "../package/consumer-project.js";
import { writeAppFiles } from "../support/app-folder.js";
import { createEmptyDatabase, type TestDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { codeBlocks, projectFolder, readPage } from "./pages.js";

function findBlock(part: string, page = "docs/guide/deploying.md"): string {
  const block = codeBlocks(readPage(page)).find(({ code }) => code.includes(part));
  if (!block) throw new Error(`${page} has no block with ${part}.`);
  return block.code;
}

/** Splits a block at the comments that say where its parts go. */
const findParts = (part: string): readonly string[] =>
  findBlock(part)
    .split(/^#.*\n/m)
    .slice(1);

const DOCKERFILE = findBlock("AS build\n");
const WORKER_STAGE = DOCKERFILE.slice(DOCKERFILE.lastIndexOf("FROM "));

/** Returns the guide's last stage, in which `lines` replace those with the same instruction. */
function changeWorkerStage(name: string, lines: string): string {
  return WORKER_STAGE.replace("\n", ` AS ${name}\n`).replaceAll(
    /^(\w+) .*/gm,
    (line, instruction: string) =>
      lines.split("\n").find((each) => each.startsWith(instruction)) ?? line,
  );
}

const HANDLERS = `import { readFile, rm, writeFile } from "node:fs/promises";
  import { join } from "node:path";
  export const handlers = {
    async welcome() {
      const uploads = process.env.UPLOADS ?? join(process.cwd(), "uploads");
      const name = await readFile(join(process.cwd(), "data/name.txt"), "utf8");
      await writeFile("scratch.tmp", "");
      await rm(join(uploads, "old"), { force: true });
      await writeFile(join(uploads, name), "");
    },
    // other handlers
  };`;

let folder: string;
let tarball: string;
let database: TestDatabase;
let getStage: (name?: string) => Image;

const run = (cwd: string, command: string): string =>
  execSync(command, {
    cwd,
    env: { ...npmEnvironment(), DATABASE_URL: database.url },
    encoding: "utf8",
    stdio: "pipe",
  });

/** Copies an example app, and adds a data file that only its owner can read. */
function copyApp(name: string, to: string, files: Readonly<Record<string, string>>): string {
  const app = join(folder, to);
  cpSync(join(projectFolder, "examples/apps", name), app, {
    recursive: true,
    filter: (path) =>
      !["node_modules", ".next", "dist", "drizzle", ".env"].includes(basename(path)),
  });
  cpSync(tarball, join(app, "drizzle-queue.tgz"));
  writeAppFiles(app, { ...files, "data/name.txt": "new" });
  chmodSync(join(app, "data/name.txt"), 0o600);
  return app;
}

function build(context: string, lines: readonly (string | undefined)[]): typeof getStage {
  writeAppFiles(context, { Dockerfile: lines.join("\n"), ".dockerignore": "node_modules" });
  return runDockerfile(context, mkdtempSync(join(folder, "stages-")));
}

/** Runs one of the guide's `docker run` commands in the stage that the guide names. */
function runTool(name: string): string {
  const block = findBlock("docker run");
  const [command = "false"] = new RegExp(`npx \\S+ ${name}.*`).exec(block) ?? [];
  return run(getStage(/--target (\w+)/.exec(block)?.[1]).folder, command);
}

/** Starts an image's command as its user, and waits until it listens. */
async function start(image: Image, env: NodeJS.ProcessEnv = {}) {
  const port = await freePort();
  const address = `127.0.0.1:${port}`;
  const [program = "", ...args] = image.command.map((arg) => arg.replace("8080", address));
  const child = spawn(program, args, {
    ...image.user,
    cwd: image.folder,
    env: {
      PATH: process.env["PATH"],
      DATABASE_URL: database.url,
      HOSTNAME: "127.0.0.1",
      PORT: String(port),
      ...env,
    },
  });
  onTestFinished(() => void child.kill("SIGKILL"));
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
  const ended = once(child, "close");
  const getStatus = async (path: string): Promise<number> =>
    (await fetch(`http://${address}${path}`)).status;
  await waitUntil(
    "it listens or exits",
    async () => child.exitCode !== null || getStatus("/alive"),
  );
  expect(child.exitCode, output).toBeNull();
  const stop = async (): Promise<void> => {
    child.kill("SIGTERM");
    expect(await ended, output).toEqual([0, null]);
  };
  return { address, getStatus, stop, output: () => output };
}

/** Runs a job that replaces the file "old" with "new", in a new named volume at `path`. */
async function listVolumeAfterJob(
  image: Image,
  path: string,
  env?: NodeJS.ProcessEnv,
): Promise<readonly string[]> {
  // The volume has the owner of the image's folder. If there is no such folder, root owns it.
  const volume = join(image.folder, path);
  mkdirSync(volume, { recursive: true });
  writeAppFiles(volume, { old: "" });
  await database.pool.query(`insert into queue_jobs (queue, name, payload)
    values ('default', 'welcome', jsonb_build_object('userId', gen_random_uuid()))`);
  const worker = await start(image, env);
  const job = await waitUntil("the job has run", async () => {
    const { rows } = await database.pool.query(`select status, last_error from queue_jobs
      where name = 'welcome' and (status = 'done' or last_error is not null)`);
    return rows[0];
  });
  expect(job).toEqual({ status: "done", last_error: null });
  expect(await worker.getStatus("/ready")).toBe(200);
  await worker.stop();
  return readdirSync(volume);
}

beforeAll(async () => {
  folder = mkdtempSync(join(realpathSync(tmpdir()), "drizzle-queue-deploying-"));
  chmodSync(folder, 0o755);
  tarball = packTarball();
  database = await createEmptyDatabase();
  const app = copyApp("hono", "hono", { "src/queue/handlers.ts": HANDLERS });
  run(app, "npm install --save-dev @vercel/nft && npx drizzle-kit generate");
  const oneImage = findBlock(".worker .worker", "docs/reference/runtimes.md");
  getStage = build(app, [
    DOCKERFILE.replace(WORKER_STAGE, ""),
    changeWorkerStage("sources", findBlock('CMD ["node_modules')),
    changeWorkerStage("shared", oneImage).replace("worker.mjs", ".worker/worker.mjs"),
    WORKER_STAGE,
  ]);
  runTool("migrate");
}, 600_000);

beforeEach(async () => {
  await database.pool.query("delete from queue_jobs; delete from queue_schedules");
});

afterAll(async () => {
  vi.unstubAllEnvs();
  for (const path of [folder, dirname(tarball)]) rmSync(path, { recursive: true, force: true });
  await database.drop();
}, 300_000);

test("the build stage runs doctor and requeue on the database that it migrated", async () => {
  expect(runTool("doctor")).toContain(`Database ${database.name}`);
  await database.pool.query(`insert into queue_jobs (id, queue, name, payload, status, outcome, finished_at)
    overriding system value values (42, 'default', 'welcome', '{}', 'failed', 'failed', now())`);
  runTool("requeue");
  const { rows } = await database.pool.query("select status from queue_jobs where id = 42");
  expect(rows).toEqual([{ status: "queued" }]);
});

test("in the guide's image, ./uploads is the volume", async () => {
  expect(await listVolumeAfterJob(getStage(), "uploads")).toEqual(["new"]);
});

test("in an image with the sources, ./uploads is the volume", async () => {
  expect(await listVolumeAfterJob(getStage("sources"), "uploads")).toEqual(["new"]);
});

test("in an image shared with the web app, an absolute path reaches the volume", async () => {
  const image = getStage("shared");
  expect(
    await listVolumeAfterJob(image, "uploads", { UPLOADS: join(image.folder, "uploads") }),
  ).toEqual(["new"]);
});

test("without a database, HEALTHCHECK passes and /ready fails", async () => {
  const worker = await start(getStage(), {
    DATABASE_URL: `postgres://app@127.0.0.1:${await freePort()}/app`,
  });
  const check = findBlock("HEALTHCHECK")
    .replace(/.* CMD /, "")
    .replace("127.0.0.1:8080", worker.address);
  await waitUntil("a connection has failed", () => worker.output().includes("ECONNREFUSED"));
  expect(await worker.getStatus("/ready")).toBe(503);
  expect(() => run(folder, check)).not.toThrow();
  await worker.stop();
  expect(() => run(folder, check)).toThrow("ECONNREFUSED");
});

test("in a pnpm monorepo, the volume is in the package's folder", async () => {
  vi.stubEnv("PATH", process.env["PATH"] + delimiter + join(projectFolder, "node_modules/.bin"));
  const app = copyApp("hono", "monorepo/apps/web", { "src/queue/handlers.ts": HANDLERS });
  const context = join(folder, "monorepo");
  rmSync(join(app, "package-lock.json"));
  writeAppFiles(context, { "package.json": "{}", "pnpm-workspace.yaml": "packages: [apps/*]" });
  run(app, "pnpm add --save-dev --lockfile-only @vercel/nft");
  const [beforeInstall, afterSources, inWorkerStage = ""] = findParts("pnpm --dir");
  const getImage = build(context, [
    "FROM node:24-slim AS build",
    "COPY package.json pnpm-*.yaml ./",
    "COPY apps/web/package.json apps/web/",
    beforeInstall,
    "RUN pnpm install --frozen-lockfile",
    "COPY . .",
    afterSources,
    changeWorkerStage("worker", inWorkerStage),
  ]);
  expect(await listVolumeAfterJob(getImage(), "apps/web/uploads")).toEqual(["new"]);
});

test("with Next.js standalone, the worker has its own stage, and the last one serves pages", async () => {
  const app = copyApp("nextjs", "nextjs", {
    "next.config.mjs": `export default { output: "standalone" };`,
    "src/server/queue/handlers.ts": HANDLERS.replace("// other handlers", "async countUsers() {}"),
  });
  run(app, "npm install --save-dev --package-lock-only @vercel/nft");
  const [beforeInstall, afterBuild, workerStage] = findParts("AS worker");
  const getImage = build(app, [
    "FROM node:24-slim AS base",
    "FROM base AS builder",
    "COPY package*.json ./",
    beforeInstall,
    "RUN npm ci",
    "COPY . .",
    "RUN npm run build",
    afterBuild,
    workerStage,
    "FROM base",
    "COPY --from=builder --chown=node:node /app/.next/standalone ./",
    "USER node",
    `CMD ["node", "server.js"]`,
  ]);
  expect(await listVolumeAfterJob(getImage("worker"), "uploads")).toEqual(["new"]);
  expect(readdirSync(getImage("worker").folder)).not.toContain(".next");
  const web = await start(getImage());
  expect(await web.getStatus("/")).toBe(200);
});
