/** The three commands, from the packed package, in apps whose layout comes from elsewhere. */
import { mkdtempSync, realpathSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import process from "node:process";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { createDatabase, createEmptyDatabase, type TestDatabase } from "../support/database.js";
import { HONO_APP } from "./adoption/hono-on-bun.js";
import { MONOREPO, QUEUE_EXPORT, WEB_WORKER } from "./adoption/pnpm-monorepo.js";
import {
  installTools,
  openTerminal,
  type RunningCommand,
  type Terminal,
} from "./adoption/terminal.js";
import { packTarball } from "./consumer-project.js";

/** The fixture installs Bun only for Linux x64. */
const isLinux = process.platform === "linux" && process.arch === "x64";

const WORKER_STARTED = "Worker started";

describe.skipIf(!isLinux || chromiumPath === undefined)("in Chromium", () => {
  let tarball: string;

  beforeAll(() => {
    installTools();
    tarball = packTarball();
  }, 300_000);

  afterAll(() => rmSync(dirname(tarball), { recursive: true, force: true }));

  test("create-t3-app's output, with Drizzle upgraded, runs and reloads a job, then runs a worker", async () => {
    const database = await useDatabase(createEmptyDatabase);
    const parent = createFolder();
    await parent.run(
      "create-t3-app t3 --CI --appRouter --trpc --drizzle --dbProvider postgres --noGit --noInstall",
    );
    const app = parent.cd("t3");
    app.edit(".env", "postgresql://postgres:password@localhost:5432/t3", database.url);
    // The template has drizzle-orm 0.41 and drizzle-kit 0.30, which are older than we support.
    await app.run("npm install drizzle-orm@0.45.4 drizzle-kit@0.31.11");
    await app.run("npm run db:push");
    await app.run(`npm install ${tarball}`);

    await app.run("npx drizzle-queue init");
    await app.run("npx drizzle-kit push");
    const dev = app.start("npx drizzle-queue dev");
    const studio = await openStudio(dev);
    await studio.greet("Ada");
    await dev.printed("Hello, Ada");

    await studio.openForm();
    app.edit("src/server/queue/handlers.ts", "Hello", "Welcome");
    await dev.printed(WORKER_STARTED, 2);
    await studio.submit("Ben");
    await dev.printed("Welcome, Ben");
    await dev.interrupt();

    // `tablesFilter` must cover the queue's tables, or a second push tries to create them again.
    expect(await app.run("npx drizzle-kit push")).toContain("No changes detected");

    const worker = app.start("node_modules/.bin/drizzle-queue worker");
    const table = "t3_queue_jobs";
    await insertJob(database, "Cy", table);
    await expect.poll(() => listJobs(database, table)).toContain("Cy done");
    expect(await worker.terminate(), worker.output()).toBe(0);
    expect(await listJobs(database, table)).toEqual(["Ada done", "Ben done", "Cy done"]);
    await app.run("npm run typecheck");
  });

  test("a pnpm monorepo runs a job in its db package, then in an app with JSX and server-only", async () => {
    const database = await useDatabase(createEmptyDatabase);
    const root = createFolder();
    const [db, web] = [root.cd("packages/db"), root.cd("apps/web")];
    root.write({ ...MONOREPO, ".env": `DATABASE_URL=${database.url}` });
    await root.run("pnpm install");
    await db.run("pnpm generate");
    await db.run("pnpm migrate");
    await db.run(`pnpm add ${tarball}`);

    await db.run("pnpm drizzle-queue init");
    await db.run("pnpm migrate");
    const dev = db.start("pnpm drizzle-queue dev");
    await (await openStudio(dev)).greet("Ada");
    await dev.interrupt();
    await root.run("pnpm typecheck");

    db.edit("package.json", '"./client":', `${QUEUE_EXPORT}, "./client":`);
    web.write({ "src/worker.ts": WEB_WORKER });
    await web.run(`pnpm add ${tarball}`);
    const webDev = web.start("pnpm drizzle-queue dev src/worker.ts");
    const studio = await openStudio(webDev);
    await studio.greet("Ben");
    web.edit("src/emails/welcome.tsx", "Welcome, ", "Good day, ");
    await webDev.printed(WORKER_STARTED, 2);
    await studio.greet("Cy");
    await webDev.interrupt();

    expect(await listJobs(database)).toEqual(["Ada done", "Ben done", "Cy done"]);
    expect((await database.pool.query("select html_body from email order by 1")).rows).toEqual([
      { html_body: "<h1>Good day, Cy</h1>" },
      { html_body: "<h1>Welcome, Ben</h1>" },
    ]);
    await root.run("pnpm typecheck");
  });

  // bunx follows the shebang and runs Node, unless it is given --bun.
  describe.each(["bunx", "bunx --bun"])("a Hono app on Bun, with %s,", (bunx) => {
    async function createHonoApp(database: TestDatabase): Promise<Terminal> {
      const app = createFolder();
      app.write({ ...HONO_APP, ".env": `DATABASE_URL=${database.url}` });
      await app.run("bun install");
      await app.run(`bun add ${tarball}`);
      await app.run(`${bunx} drizzle-queue init`);
      return app;
    }

    test("runs a job in dev, and one from the studio in a worker", async () => {
      const database = await useDatabase(createEmptyDatabase);
      const app = await createHonoApp(database);
      await app.run("bunx drizzle-kit migrate");
      const dev = app.start(`${bunx} drizzle-queue dev`);
      const devStudio = await openStudio(dev);
      await devStudio.greet("Ada");
      app.edit("src/queue/handlers.ts", "Hello", "Welcome");
      await dev.printed(WORKER_STARTED, 2);
      await devStudio.greet("Ben");
      await dev.printed("Welcome, Ben");
      await dev.interrupt();

      const worker = app.start(`${bunx} drizzle-queue worker`);
      const studio = app.start(`${bunx} drizzle-queue studio src/queue/index.ts`);
      await (await openStudio(studio)).greet("Cy");
      expect(await worker.terminate(), worker.output()).toBe(0);
      expect(await listJobs(database)).toEqual(["Ada done", "Ben done", "Cy done"]);
      await app.run("bun run typecheck");
    });

    // Bun loads env files by itself, so their variables look as if the shell had set them.
    test("follows an edit of .env, and cancels nothing if .env.local disagrees", async () => {
      const first = await useDatabase(createDatabase);
      const second = await useDatabase(createDatabase);
      const app = await createHonoApp(first);
      const dev = app.start(`${bunx} drizzle-queue dev`);
      const studio = await openStudio(dev);
      await dev.printed(WORKER_STARTED);
      app.edit(".env", first.url, second.url);
      await dev.printed(WORKER_STARTED, 2);
      await studio.greet("Ada");
      await dev.interrupt();
      expect([await listJobs(first), await listJobs(second)]).toEqual([[], ["Ada done"]]);

      app.write({ ".env.local": `DATABASE_URL=${first.url}` });
      await insertJob(first, "Ben");
      await insertJob(second, "Cy");
      const cancel = app.start(`${bunx} drizzle-queue cancel --name greet --include-scheduled`);
      expect(await cancel.exited, cancel.output()).toBe(2);
      for (const name of [".env.local", first.name, second.name])
        expect(cancel.output()).toContain(name);
      expect(await listJobs(first)).toEqual(["Ben queued"]);
      expect(await listJobs(second)).toEqual(["Ada done", "Cy queued"]);
    });
  });
});

function createFolder(): Terminal {
  const folder = mkdtempSync(join(realpathSync(tmpdir()), "drizzle-queue-adoption-"));
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }));
  return openTerminal(folder);
}

async function useDatabase(create: () => Promise<TestDatabase>): Promise<TestDatabase> {
  const database = await create();
  onTestFinished(() => database.drop());
  return database;
}

async function insertJob(
  { pool }: TestDatabase,
  name: string,
  table = "queue_jobs",
): Promise<void> {
  await pool.query(`insert into ${table} (queue, name, payload) values ('default', 'greet', $1)`, [
    { name },
  ]);
}

async function listJobs({ pool }: TestDatabase, table = "queue_jobs"): Promise<string[]> {
  const { rows } = await pool.query<{ job: string }>(
    `select concat_ws(' ', payload ->> 'name', status) as job from ${table} order by id`,
  );
  return rows.map(({ job }) => job);
}

/** Opens the URL that a command prints, in one tab. */
async function openStudio(command: RunningCommand) {
  await command.printed("http://127.0.0.1:");
  const [url = ""] = /http:\/\/127\.0\.0\.1:\d+\/\w+\//.exec(command.output()) ?? [];
  const browser = await openBrowser();
  onTestFinished(() => browser.close());
  const page = await browser.newPage();
  await page.goto(url);
  const openForm = async (): Promise<void> => {
    for (const name of ["Definitions", "Enqueue greet"])
      await page.getByRole("link", { name, exact: true }).click();
  };
  /** Submits the open form, and waits until the job's page shows that it is done. */
  const submit = async (name: string): Promise<void> => {
    await page.locator("#payload").fill(JSON.stringify({ name }));
    await page.getByRole("button", { name: "Enqueue" }).click();
    await page.waitForURL(/\/jobs\/\d+/);
    await page.locator("h1 .badge.done").waitFor();
  };
  return { openForm, submit, greet: (name: string) => openForm().then(() => submit(name)) };
}
