/** Aims every command at staging, whose tables share a database with production's. */
import { readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { COMMANDS, findCommand } from "../../../src/cli/command-list.js";
import { tableNames } from "../../../src/db/table-names.js";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../../support/app-folder.js";
import { openFixture } from "../../support/fixture.js";
import { migrationsFolder } from "../../support/migrations.js";
import { waitUntil } from "../../support/wait-until.js";
import { captureCommand } from "../in-process.js";
import { startCli } from "../studio-process.js";

const { db, rows, url, close } = await openFixture();
const folder = createAppFolder(["drizzle-orm", "zod", "croner", "pg", "esbuild"]);
afterEach(() => void vi.unstubAllEnvs());
afterAll(async () => {
  rmSync(folder, { recursive: true });
  await close();
});
await installOwnPackage(folder);

const [PRODUCTION, STAGING, PREFIXED] = ["public.queue_", "staging.queue_", "public.stage_"];
const TABLES = (
  await rows("select substr(tablename, 7) as name from pg_tables where tablename like 'queue%'")
).map(({ name }) => String(name));
const migrations = readdirSync(migrationsFolder)
  .filter((name) => name.endsWith(".sql"))
  .sort()
  .map((name) => readFileSync(join(migrationsFolder, name), "utf8"))
  .join(";");
await rows(`create schema staging; set local search_path = staging; ${migrations}`);
await rows(migrations.replaceAll('"queue_', '"stage_'));

const appFile = (tables: string): string => `import { drizzle } from "drizzle-orm/node-postgres";
  import { createQueue, defineJob } from "drizzle-queue";
  import { createWorker } from "drizzle-queue/worker";
  import { z } from "zod";
  const { env } = process;
  export const worker = createWorker({
    queue: createQueue({ jobs: { mail: defineJob({ payload: z.number() }) }, tables: ${tables} }),
    db: drizzle(env.APP_URL ?? env.DATABASE_URL),
    handlers: { mail() {} },
    schedules: { nightly: { job: "mail", cron: "0 3 * * *", payload: 1 } },
  });`;
writeAppFiles(folder, {
  "app.ts": appFile("{ schema: env.DRIZZLE_QUEUE_SCHEMA, prefix: env.DRIZZLE_QUEUE_PREFIX }"),
  "fixed.ts": appFile("{}"),
  "schema.env": `DATABASE_URL=${url}\nDRIZZLE_QUEUE_SCHEMA=staging`,
  "prefix.env": `POSTGRES_URL=${url}\nDRIZZLE_QUEUE_PREFIX=stage_`,
});

beforeEach(async () => {
  for (const set of [PRODUCTION, STAGING, PREFIXED])
    await rows(`${TABLES.map((table) => `delete from ${set}${table};`).join("")}
      select setval('${set}jobs_id_seq', 1, false);
      insert into ${set}jobs (queue, name, payload, available_at, tags) values ('default', 'mail', '1', now() + interval '1 day', '{"tenant": "acme"}');
      insert into ${set}jobs (queue, name, payload, status, outcome, finished_at, holds_key, ordering_key)
      values ('default', 'mail', '1', 'failed', 'failed', now(), true, 'a'), ('default', 'mail', '1', 'done', 'done', now(), null, null);
      insert into ${set}controls (queue, paused_at) values ('paused', now());
      insert into ${set}controls (queue, paused_job, job_paused_at) values ('any', 'held', now());
      insert into ${set}schedules (name, last_due_at, paused_at) values ('nightly', now(), null), ('paused', now(), now());
      insert into ${set}limits (queue, max_per_key) values ('llm', 3);
      insert into ${set}limits (queue, of_queue, limit_key, held_until) values ('a', 'llm', '', now() + interval '1 hour')`);
  for (const tables of [{}, { schema: "staging" }, { prefix: "stage_" }])
    await createAdmin({ queue: { jobs: {}, tables: tableNames(tables) } }).setLimit(
      db,
      { queue: "llm" },
      { running: 9 },
    );
});

const dump = async (set: string): Promise<string> =>
  JSON.stringify(
    await rows(
      `${TABLES.map((table) => `select t::text from ${set}${table} t`).join(" union all ")} order by 1`,
    ),
  );

/** A command that is not listed runs without arguments. `init` uses no tables. */
const ARGUMENTS: Readonly<Record<string, readonly string[]>> = {
  init: [],
  dev: ["app.ts --port 0"],
  worker: ["app.ts"],
  studio: ["--port 0", "app.ts --port 0"],
  check: ["app.ts"],
  job: ["1"],
  cancel: ["1"],
  requeue: ["2", "2 --payload 2 --app app.ts"],
  skip: ["2"],
  update: ["1 --priority 1", "1 --payload 2 --app app.ts"],
  reschedule: ["1 --delay 1h"],
  "run-now": ["1"],
  "pause-queue": ["default"],
  "resume-queue": ["paused"],
  "pause-jobs": ["mail"],
  "resume-jobs": ["held"],
  "set-limit": ["llm --running 2"],
  "reset-limit": ["llm"],
  "set-throttle": ["llm --for 1h"],
  "clear-throttle": ["llm"],
  "pause-schedule": ["nightly"],
  "resume-schedule": ["paused"],
  "run-schedule": ["nightly app.ts"],
  "remove-schedule": ["nightly"],
  delete: ["3"],
  "erase-tenant": ["acme --yes"],
};
/** `build` uses no database. */
const LINES = COMMANDS.filter(({ name }) => name !== "build").flatMap(({ name }) =>
  (ARGUMENTS[name] ?? [""]).map((args) => `${name} ${args}`.trim()),
);
const importsApp = (line: string): boolean => line.includes(".ts");
const isReadOnly = (line: string): boolean =>
  findCommand(line.replace(/ .*/, "")).isReadOnly === true;

type Shell = Readonly<Record<string, string>>;

async function run(line: string, shell: Shell = {}): Promise<{ code: unknown; output: string }> {
  const args = line
    .trim()
    .split(" ")
    .map((arg) => (arg.endsWith(".env") ? join(folder, arg) : arg));
  const env = { DATABASE_URL: url, ...shell };
  if (!importsApp(line) && args[0] !== "studio") {
    for (const [name, value] of Object.entries(env)) vi.stubEnv(name, value);
    const { code, output, errors } = await captureCommand(args);
    return { code, output: errors + output };
  }
  const cli = await startCli(folder, args, env);
  if (args[0] === "dev")
    await waitUntil("the app is loaded", () =>
      /Worker started|Nothing was changed/.test(cli.output()),
    );
  return { code: await cli.stop("SIGTERM"), output: cli.output() };
}

/** Runs a command, and also returns which sets of tables it changed. */
async function observe(line: string, shell?: Shell): Promise<object> {
  const sets = [PRODUCTION, STAGING, PREFIXED];
  const before = await Promise.all(sets.map(dump));
  const { code, output } = await run(line, shell);
  const after = await Promise.all(sets.map(dump));
  const [firstLine] = output.replaceAll(/^(Read|Studio:|Press) .*\n/gm, "").split("\n");
  return {
    output,
    hasRun: code !== 2 && !output.includes("Nothing was changed."),
    named: line.startsWith("sql") ? output.replaceAll('"', "") : firstLine,
    changed: sets.filter((_, index) => before[index] !== after[index]),
  };
}

const usesOnly = (set: string, line: string): object => ({
  hasRun: true,
  named: expect.stringContaining(set),
  changed: isReadOnly(line) || line.startsWith("studio") ? [] : [set],
});

const objects = (message: string, hasRun: boolean): object => ({
  hasRun,
  output: expect.stringContaining(message),
  changed: [],
});

describe.each<[string, Shell, string]>([
  ["--schema staging", { DRIZZLE_QUEUE_SCHEMA: "public" }, STAGING],
  ["--env schema.env", { DRIZZLE_QUEUE_SCHEMA: "public" }, STAGING],
  ["", { DRIZZLE_QUEUE_SCHEMA: "staging" }, STAGING],
  ["--prefix stage_", {}, PREFIXED],
  ["--env prefix.env", {}, PREFIXED],
])("with the flags %j and the shell's %j", (flags, shell, set) => {
  test.each(LINES)("%s uses only staging", async (line) => {
    expect(await observe(`${line} ${flags}`, shell)).toMatchObject(usesOnly(set, line));
  });
});

describe.each(LINES.filter(importsApp))("%s objects", (line) => {
  test("if the app's queue has other tables", async () => {
    const result = await observe(`${line.replace("app.ts", "fixed.ts")} --schema staging`);
    expect(result).toMatchObject(objects('your queue has the schema "public"', false));
  });

  test("if the app's db is another database", async () => {
    const result = await observe(`${line} --env schema.env`, { APP_URL: `${url}_other` });
    expect(result).toMatchObject(objects("_other, from APP_URL", isReadOnly(line)));
  });
});

test("an empty variable does not select the default schema", async () => {
  expect(await run("cancel 1", { DRIZZLE_QUEUE_SCHEMA: "" })).toEqual({
    code: 2,
    output: expect.stringContaining("DRIZZLE_QUEUE_SCHEMA is empty"),
  });
});

test.each(["resume-queue llm", "doctor", "doctor --json", "pause-queue typo", "erase-tenant"])(
  "the advice of %s has the target",
  async (line) => {
    const { output } = await run(`${line} --env schema.env`);
    const [, ...suggestions] = output.replaceAll(/\s+/g, " ").split("drizzle-queue ");
    expect(suggestions).not.toEqual([]);
    for (const each of suggestions)
      expect(each).toMatch(/^[\w-]+ --env '.+?schema\.env' --schema staging/);
  },
);

test.each(["job 1", "jobs --status queued"])(
  "%s leaves a command in a payload as it is",
  async (line) => {
    await rows(`update ${STAGING}jobs set payload = '"drizzle-queue skip 7"'`);
    expect((await run(`${line} --schema staging --payload`)).output).toContain(
      "drizzle-queue skip 7",
    );
  },
);

test("the audit file names the tables that the app chose", async () => {
  const file = join(folder, "audit.log");
  await run("run-schedule nightly app.ts --env schema.env", { DRIZZLE_QUEUE_AUDIT_LOG: file });
  expect(JSON.parse(readFileSync(file, "utf8"))).toMatchObject({ schema: "staging" });
});

describe("with --url and an env file that does not exist", () => {
  const flags = `--url ${url} --env missing.env`;
  const lines = LINES.filter((line) => !importsApp(line) && line !== "sql");

  test.each(lines)("%s does not guess among several sets of tables", async (line) => {
    expect(await observe(`${line} ${flags}`)).toMatchObject(
      objects("Cannot read the env file", isReadOnly(line)),
    );
  });

  // `dev` and `worker` have no --url.
  const appLines = LINES.filter((line) => importsApp(line) && !/^(dev|worker)/.test(line));
  test.each(appLines)("%s does not import the app", async (line) => {
    const result = await observe(`${line} ${flags} --schema staging`);
    expect(result).toMatchObject(objects("Cannot read the env file", false));
  });

  test.each([
    ["--schema staging", STAGING],
    ["--prefix stage_", PREFIXED],
  ])("a change runs with %s", async (flag, set) => {
    expect(await observe(`cancel 1 ${flags} ${flag}`)).toMatchObject(usesOnly(set, "cancel"));
  });

  test("a change runs if the database has one set", async ({ onTestFinished }) => {
    const other = await openFixture();
    onTestFinished(() => other.close());
    await run(`pause-queue default --url ${other.url} --env missing.env`);
    expect(await other.rows("select queue from queue_controls")).toEqual([{ queue: "default" }]);
  });
});
