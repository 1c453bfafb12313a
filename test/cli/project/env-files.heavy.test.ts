import { readdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeEach, expect, test } from "vitest";
import { COMMANDS } from "../../../src/cli/command-list.js";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../../support/app-folder.js";
import { openFixture } from "../../support/fixture.js";
import { withoutDatabaseLine } from "../command-line.js";
import { startCli } from "../studio-process.js";

const [shared, local] = await Promise.all([openFixture(), openFixture()]);
const folder = createAppFolder(["drizzle-orm", "zod", "croner", "pg", "esbuild"]);
afterAll(async () => {
  rmSync(folder, { recursive: true });
  await Promise.all([shared.close(), local.close()]);
});
await installOwnPackage(folder);
writeAppFiles(folder, {
  "queue.ts": `import { createQueue, defineJob } from "drizzle-queue";
    import { z } from "zod";
    console.log("sees", ...["A", "B", "C", "D"].map((name) => process.env[name]));
    export const queue = createQueue({ jobs: { mail: defineJob({ payload: z.object({}) }) } });`,
});
beforeEach(async () => {
  for (const name of readdirSync(folder)) if (name.startsWith(".env")) rmSync(join(folder, name));
  for (const { rows } of [shared, local])
    await rows(`truncate queue_jobs cascade;
      insert into queue_jobs (queue, name, payload) values ('default', 'mail', '{}')`);
});

async function run(args: string[], env?: NodeJS.ProcessEnv) {
  const cli = await startCli(folder, args, env);
  return { code: await cli.exited, output: cli.output() };
}
const statuses = () =>
  Promise.all(
    [shared, local].map(async ({ rows }) => (await rows("select status from queue_jobs"))[0]),
  );
const DISAGREEING = {
  ".env": `DATABASE_URL=${shared.url}`,
  ".env.local": `DATABASE_URL=${local.url}`,
};
const CANCEL = ["cancel", "--name", "mail", "--include-scheduled"];

test.each([
  [CANCEL],
  [["pause-queue", "default"]],
  [["erase-tenant", "acme", "--yes"]],
  [["studio"]],
  [["dev", "queue.ts"]],
  [["worker", "queue.ts"]],
])("%j stops and names both files if they disagree about the database", async (args) => {
  writeAppFiles(folder, DISAGREEING);
  const { code, output } = await run(args);
  expect({ code, output }).toEqual({
    code: 2,
    output: expect.stringContaining(".env and .env.local set DATABASE_URL to different databases"),
  });
  expect(output).toContain(`/${shared.name} and `);
  expect(output).not.toContain(`:${new URL(shared.url).password}@`);
  expect(await statuses()).toEqual([{ status: "queued" }, { status: "queued" }]);
});

test("only commands that change nothing are exempt", () => {
  expect(
    COMMANDS.filter(({ isReadOnly }) => isReadOnly)
      .map(({ name }) => name)
      .join(" "),
  ).toBe(
    "init build status doctor check jobs failures job journal limits schedules user-schedules sql",
  );
});

test("a command that only reads uses the file that Next.js would, and says so", async () => {
  writeAppFiles(folder, DISAGREEING);
  const { code, output } = await run(["status"]);
  expect({ code, output }).toEqual({
    code: 0,
    output: expect.stringContaining("Using .env.local."),
  });
});

test.each([
  ["the last --env", ["--env", ".env", "--env", ".env.local"], {}],
  ["--url", ["--url", local.url], {}],
  ["the shell", [], { DATABASE_URL: local.url }],
])("%s decides between the files", async (_, flags, env) => {
  writeAppFiles(folder, DISAGREEING);
  expect(await run([...CANCEL, ...flags], env)).toMatchObject({ code: 0 });
  expect(await statuses()).toEqual([{ status: "queued" }, { status: "cancelled" }]);
});

test("files disagree if one overrides a part of the URL, or a variable with another name", async () => {
  const template = shared.url.replace(shared.name, "$NAME");
  writeAppFiles(folder, {
    ".env": `NAME=${shared.name}\nDATABASE_URL=${template}`,
    ".env.development": `NAME=${local.name}`,
  });
  expect((await run(CANCEL)).output).toContain(".env and .env.development set DATABASE_URL");
  writeAppFiles(folder, { ".env": `PG=${shared.url}`, ".env.development": `PG=${local.url}` });
  expect((await run(["dev", "queue.ts"])).output).toContain(".env and .env.development set PG");
});

test("a change names the database and the file that it found", async () => {
  writeAppFiles(folder, { ".env": `DATABASE_URL=${local.url}` });
  expect((await run(CANCEL)).output).toContain(`/${local.name}, from DATABASE_URL in .env.`);
});

test.each(["postgres://h/a?password=sec@ret", "postgres://u:sec@ret@h1:1,h2:2/a"])(
  "the message about %s omits the password",
  async (url) => {
    writeAppFiles(folder, { ...DISAGREEING, ".env": `DATABASE_URL=${url}` });
    const { output } = await run(CANCEL);
    expect(output).toContain("different databases");
    expect(output).not.toMatch(/sec\b|ret\b/);
  },
);

test("files that differ only in the URL's options agree", async () => {
  writeAppFiles(folder, { ...DISAGREEING, ".env": `DATABASE_URL=${local.url}?application_name=a` });
  expect(await run(CANCEL)).toMatchObject({ code: 0 });
});

test.each([
  [[], {}, "sees env development local development.local"],
  [[], { NODE_ENV: "production", A: "shell" }, "sees shell env local local"],
  [[], { NODE_ENV: "test" }, "sees env env env env"],
  [
    ["--env", ".env", "--env", ".env.development"],
    {},
    "sees env development development development",
  ],
  [["--env", ".env.local"], { DATABASE_URL: shared.url }, "sees undefined undefined local local"],
])("with the flags %j and the shell's %j, the app %s", async (flags, env, seen) => {
  writeAppFiles(folder, {
    ".env": `DATABASE_URL=${shared.url}\nA=env\nB=env\nC=env\nD=env`,
    ".env.development": "B=development\nC=development\nD=development",
    ".env.local": "C=local\nD=local",
    ".env.development.local": "D=development.$C",
  });
  const { code, output } = await run(["check", "queue.ts", ...flags], env);
  expect({ code, line: withoutDatabaseLine(output).split("\n")[0] }).toEqual({
    code: 0,
    line: seen,
  });
});

test("an --env file without a database does not fall back to the shell's for a change", async () => {
  writeAppFiles(folder, { ".env.production": "A=1" });
  const { output } = await run([...CANCEL, "--env", ".env.production"], {
    DATABASE_URL: local.url,
  });
  expect(output).toContain(".env.production does not set DATABASE_URL");
});

test("package.json sets the defaults of --schema and --prefix", async () => {
  const write = (settings: object): void =>
    writeAppFiles(folder, { "package.json": JSON.stringify({ "drizzle-queue": settings }) });
  write({ schema: "work", prefix: "q_" });
  expect((await run(["sql"])).output).toContain('"work"."q_jobs"');
  expect((await run(["sql", "--prefix", "r_"])).output).toContain('"work"."r_jobs"');
  write({ shema: "work" });
  expect((await run(["sql"])).output).toContain('invalid setting "shema"');
  write({});
});
