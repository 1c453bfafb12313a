/** Runs the code of docs/guide/frameworks.md in real SvelteKit, and compares a worker's modules with its. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { codeBlocks, readPage } from "../docs/pages.js";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../support/app-folder.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { installFixture } from "../support/matrix/install-fixture.js";
import { migrationsFolder } from "../support/migrations.js";
import { waitUntil } from "../support/wait-until.js";

type Strings = Readonly<Record<string, string>>;

const CREATE_TASK = "create table task (title text)";
const PAGE = readPage("docs/guide/frameworks.md");
const [, SECTION = ""] = PAGE.text.split("\n## SvelteKit\n");
const DOCUMENTED: Strings = Object.fromEntries(
  codeBlocks({ ...PAGE, text: SECTION })
    .filter(({ language }) => language === "typescript")
    .map(({ code }) => [code.slice("// ".length, code.indexOf("\n")), code]),
);

const VERSION_2: Strings = {
  ...DOCUMENTED,
  "vite.config.ts": `${DOCUMENTED["vite.config.ts"]}
    import adapter from "@sveltejs/adapter-node";
    import { sveltekit } from "@sveltejs/kit/vite";
    export default {
      plugins: [sveltekit({ adapter: adapter(), version: { name: "7" } })],
      test: { setupFiles: "./src/test-setup.ts", fileParallelism: false },
    };`,
  "tsconfig.json": '{ "extends": "./.svelte-kit/tsconfig.json" }',
  "src/app.html": "%sveltekit.head%<div>%sveltekit.body%</div>",
  "src/routes/+page.svelte": "<p>Hello</p>",
  "src/routes/modules/+server.ts": `
    import { modules } from "$lib/server/modules";
    export const GET = () => new Response(modules());`,
  "src/lib/server/modules.ts": `
    import { browser, building, dev, version } from "$app/environment";
    import { env as a } from "$env/dynamic/private";
    import { env as b } from "$env/dynamic/public";
    import * as c from "$env/static/private";
    import * as d from "$env/static/public";
    export const modules = () => JSON.stringify(
      [browser, building, dev, version, [a, b, c, d].map((env) => [env.APP_SIZE, env.PUBLIC_APP])]);`,
  "src/lib/server/db.ts": `
    import { drizzle } from "drizzle-orm/postgres-js";
    import { env } from "$env/dynamic/private";
    export const db = drizzle(env.DATABASE_URL);`,
  "src/lib/server/db/schema.ts": `
    import { pgTable, text } from "drizzle-orm/pg-core";
    export * from "drizzle-queue/schema";
    export const task = pgTable("task", { title: text() });`,
  "src/lib/server/queue.ts": `
    import { createQueue, defineJob } from "drizzle-queue";
    import { z } from "zod";
    export const queue = createQueue({ jobs: { greet: defineJob({ payload: z.object({ name: z.string() }) }) } });`,
  "src/lib/server/queue/handlers.ts": `
    import { modules } from "$lib/server/modules";
    export const handlers = { greet: () => console.log("modules:", modules()) };`,
  "src/worker.ts": `
    import { createWorker } from "drizzle-queue/worker";
    import { db } from "$lib/server/db";
    import { queue } from "$lib/server/queue";
    import { handlers } from "$lib/server/queue/handlers";
    export const worker = createWorker({ queue, db, handlers });`,
};

const VERSION_3: Strings = {
  ...Object.fromEntries(
    Object.entries(VERSION_2).map(([name, text]) => [
      name,
      text.replace(/"\$lib(.+?)"/g, '"#lib$1.js"'),
    ]),
  ),
  "tsconfig.json": '{ "extends": "$app/tsconfig" }',
  "src/env.ts": `
    import { defineEnvVars } from "@sveltejs/kit/env";
    export const variables = defineEnvVars({
      DATABASE_URL: {}, APP_SIZE: { schema: Number }, PUBLIC_APP: { public: true, static: true } });`,
};

const APPS = [
  { major: 2, files: VERSION_2, oldestNode: 20 },
  { major: 3, files: VERSION_3, oldestNode: 22 },
].filter(({ oldestNode }) => Number.parseInt(process.versions.node, 10) >= oldestNode);

describe.each(APPS)("SvelteKit $major", ({ major, files }) => {
  let folder: string;
  let database: TestDatabase;

  beforeAll(async () => {
    database = await createDatabase();
    await database.pool.query(CREATE_TASK);
    await database.pool.query(`create database ${database.name}_test`);
    folder = createAppFolder([]);
    cpSync(installFixture(`test/package/sveltekit-${major}`), folder, { recursive: true });
    await installOwnPackage(folder);
    writeAppFiles(folder, files);
  }, 300_000);

  afterAll(async () => {
    rmSync(folder, { recursive: true, force: true });
    await database.pool.query(`drop database ${database.name}_test with (force)`);
    await database.drop();
  });

  function start(cwd: string, command: string, variables: Strings = {}) {
    const env = { DATABASE_URL: database.url, APP_SIZE: "7", PUBLIC_APP: "shop", ...variables };
    const child = spawn(process.execPath, command.split(" "), { cwd, env });
    onTestFinished(() => void child.kill("SIGKILL"));
    let output = "";
    for (const stream of [child.stdout, child.stderr])
      stream.on("data", (text) => (output += text));
    return { child, output: () => output, ended: once(child, "close") };
  }

  test("the documented test passes, and refuses the development database", async () => {
    const url = new URL(database.url);
    url.pathname += "_test";
    const db = drizzle(url.href);
    await migrate(db, { migrationsFolder });
    await db.execute(CREATE_TASK);
    await db.$client.end();
    const vitest = "node_modules/vitest/vitest.mjs run";

    const right = start(folder, vitest, { TEST_DATABASE_URL: url.href });
    expect(await right.ended, right.output()).toEqual([0, null]);
    const wrong = start(folder, vitest, { TEST_DATABASE_URL: database.url });
    await wrong.ended;
    expect(wrong.output()).toContain(`${database.name} is not a test database.`);
  });

  test("a worker without SvelteKit runs a form's job, and sees what the server sees", async () => {
    const build = start(folder, "node_modules/vite/bin/vite.js build");
    expect(await build.ended, build.output()).toEqual([0, null]);
    const image = createAppFolder(["drizzle-orm", "postgres", "zod", "croner", "esbuild"]);
    onTestFinished(() => rmSync(image, { recursive: true, force: true }));
    await installOwnPackage(image);
    writeAppFiles(image, files);
    cpSync(join(folder, "package.json"), join(image, "package.json"));

    const server = start(folder, "build", {
      HOST: "127.0.0.1",
      PORT: "0",
      PROTOCOL_HEADER: "x-protocol",
    });
    const worker = start(image, "node_modules/drizzle-queue/dist/cli/main.js worker src/worker.ts");
    const origin = await waitUntil(
      "the server is listening",
      () => /http:\S+:\d+/.exec(server.output())?.[0],
    );
    const body = new URLSearchParams({ name: "Ada" });
    await fetch(origin, { method: "POST", body, headers: { origin, "x-protocol": "http" } });

    const seen = await waitUntil(
      "the job has run",
      () => /modules: (.+)\n/.exec(worker.output())?.[1],
    );
    expect(seen).toBe(await (await fetch(`${origin}/modules`)).text());
    for (const { child, ended, output } of [server, worker]) {
      child.kill("SIGTERM");
      expect(await ended, output()).toEqual([0, null]);
    }
  });
});
