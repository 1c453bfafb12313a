/** Runs the same programs under tsx and under `worker`, and compares what they return. */
import { execFile } from "node:child_process";
import { rmSync } from "node:fs";
import process from "node:process";
import { promisify } from "node:util";
import { afterAll, describe, expect, onTestFinished, test } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../../support/app-folder.js";
import { openFixture } from "../../support/fixture.js";
import { PROGRAMS, type Program } from "./programs.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

/** Each returns the worker's code that declares `id` as a function that the job calls. */
const TIMES = {
  "at startup": (id: string) =>
    `import { run as run${id} } from "./${id}/main"; const early${id} = settle(run${id}), ${id} = () => early${id};`,
  "in a job": (id: string) => `import { run as ${id} } from "./${id}/main";`,
  "imported in a job": (id: string) =>
    `const ${id} = async () => (await import("./${id}/main")).run();`,
};

const listCases = (programs: readonly Program[]) =>
  programs.flatMap((program, index) =>
    Object.entries(TIMES).map(([time, declare], at) => {
      const id = `program${index}_${at}`;
      return { ...program, id, name: `${program.name}, ${time}`, code: declare(id) };
    }),
  );

async function createApp(type: string, cases: ReturnType<typeof listCases>): Promise<string> {
  const folder = createAppFolder(["drizzle-orm", "zod", "croner", "pg", "esbuild", "tsx"]);
  onTestFinished(() => rmSync(folder, { recursive: true }));
  await installOwnPackage(folder);
  for (const { id, files } of cases)
    for (const [name, text] of Object.entries(files))
      writeAppFiles(folder, { [`${id}/${name}`]: text.replaceAll("HERE", id) });
  writeAppFiles(folder, {
    "package.json": JSON.stringify({ type }),
    "tsconfig.json": JSON.stringify({ compilerOptions: { paths: { "@/*": ["./*"] } } }),
    "start.ts": `import { runUntilSignal } from "drizzle-queue/worker"; import { worker } from "./worker";
      runUntilSignal(worker).then(() => process.exit());`,
    "worker.ts": `import { createQueue, defineJob } from "drizzle-queue"; import { createWorker } from "drizzle-queue/worker";
      import { drizzle } from "drizzle-orm/node-postgres"; import { z } from "zod";
      const settle = async (run) => { try { return await run(); } catch (error) { return String(error); } };
      ${cases.map(({ code }) => code).join("\n")}
      async function compare() {
        const results = { ${cases.map(({ name, id }) => `${JSON.stringify(name)}: await settle(${id})`).join()} };
        console.log("results", JSON.stringify(results));
        process.emit("SIGTERM", "SIGTERM");
      }
      const queue = createQueue({ jobs: { compare: defineJob({ payload: z.object({}) }) } });
      export const worker = createWorker({ queue, db: drizzle(process.env.DATABASE_URL), handlers: { compare } });`,
  });
  return folder;
}

const WORKER = ["node_modules/drizzle-queue/dist/cli/main.js", "worker", "worker.ts"];

describe.each(["module", "commonjs"])("in a package of type %s", (type) => {
  const forTsx = PROGRAMS.filter(({ notUnderTsx = "" }) => ![type, "any"].includes(notUnderTsx));

  test.each([
    ["tsx", ["--import", "tsx", "start.ts"], forTsx],
    ["worker --no-bundle", [...WORKER, "--no-bundle"], forTsx],
    ["worker", WORKER, PROGRAMS],
  ])("%s gives each program's result, without a warning", async (_, args, programs) => {
    const cases = listCases(programs);
    const cwd = await createApp(type, cases);
    await fixture.rows("truncate queue_jobs cascade");
    await fixture.rows(`insert into queue_jobs (queue, name, payload, max_attempts)
      values ('default', 'compare', '{}', 1)`);
    const setByVitest = { MODE: undefined, PROD: undefined, DEV: undefined, SSR: undefined };
    const env = {
      ...process.env,
      ...setByVitest,
      DATABASE_URL: fixture.url,
      NODE_ENV: "production",
    };
    const running = promisify(execFile)(process.execPath, args, { cwd, env });
    onTestFinished(() => void running.child.kill("SIGKILL"));
    const { stdout, stderr } = await running;
    expect(JSON.parse(/^results (.*)/m.exec(stdout)?.[1] ?? "null")).toEqual(
      Object.fromEntries(cases.map(({ name, result }) => [name, result])),
    );
    expect(stderr).not.toMatch(/^Warning/m);
  });
});
