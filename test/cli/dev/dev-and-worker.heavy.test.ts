import { existsSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { freePort } from "../../../examples/support/postgres-server.js";
import { TOO_LARGE_RESPONSE, UPLOADS, uploadThenRead } from "../../dashboard/upload.js";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../../support/app-folder.js";
import { openFixture } from "../../support/fixture.js";
import { type CliProcess, startCli } from "../studio-process.js";

const fixture = await openFixture();
const folder = createAppFolder([
  "drizzle-orm",
  "zod",
  "croner",
  "pg",
  "postgres",
  "esbuild",
  "@vercel/nft",
]);
afterAll(async () => {
  rmSync(folder, { recursive: true });
  await fixture.close();
});
await installOwnPackage(folder);

const queueFile = (
  field: string,
): string => `import { createQueue, defineJob } from "drizzle-queue";
  import { z } from "zod";
  const greet = defineJob({ payload: z.object({ ${field}: z.string().optional() }) });
  export const queue = createQueue({ jobs: { greet } });`;
const handlersFile = (body: string): string =>
  `export const handlers = { greet: async ({ signal }) => { ${body} } };`;
const workerFile = (call: string): string => `import { createDrain } from "drizzle-queue/drain";
  import { createWorker } from "drizzle-queue/worker";
  import { db } from "./db"; import { handlers } from "./handlers"; import { queue } from "./queue";
  const options = { queue, db, handlers };
  const schedules = { often: { job: "greet", cron: "* * * * * *", payload: {} } };
  export const worker = ${call};`;
const dbFile = (driver: string): string => `import { drizzle } from "drizzle-orm/${driver}";
  export const db = drizzle(process.env.APP_URL!);
  setInterval(() => {}, 1000);
  process.on("SIGTERM", () => { console.log("cleaning up"); process.exit(0); });`;
const HANGS = `console.log("hanging"); await new Promise(() => {});`;

beforeEach(async () => {
  await fixture.rows("truncate queue_jobs, queue_schedules restart identity cascade");
  writeAppFiles(folder, {
    "package.json": JSON.stringify({ type: "module", "drizzle-queue": { worker: "worker.ts" } }),
    ".env": `APP_URL=${fixture.url}\nWORD=hello`,
    "db.ts": dbFile("node-postgres"),
    "queue.ts": queueFile("name"),
    "handlers.ts": handlersFile(`console.log(process.env.WORD, process.env.NODE_ENV);`),
    "worker.ts": workerFile("createWorker(options)"),
  });
});

const SLOW = { timeout: 50_000 };
const sees = (cli: CliProcess, text: string) => expect.poll(cli.output, SLOW).toContain(text);
const jobs = () => fixture.rows("select status, attempts from queue_jobs order by id");
const insertJob = () =>
  fixture.rows(`insert into queue_jobs (queue, name, payload, max_attempts)
    values ('default', 'greet', '{}', 2)`);
const read = async (url: string): Promise<string> => (await fetch(url)).text();

describe("dev", () => {
  test("a save restarts a running job without using an attempt, and the studio keeps its URL", async () => {
    writeAppFiles(folder, { "handlers.ts": handlersFile(HANGS) });
    const cli = await startCli(folder, ["dev", "--port", "0"]);
    const enqueued = await fetch(`${cli.url}enqueue?name=greet`, {
      method: "POST",
      headers: { origin: new URL(cli.url).origin },
      body: new URLSearchParams({ payload: "{}" }),
    });
    expect(enqueued.url).toContain(`${cli.url}jobs/1`);
    await sees(cli, "hanging");
    expect(cli.output()).toContain(`Worker started on the database ${fixture.name}.`);

    writeAppFiles(folder, { "queue.ts": queueFile("nickname"), "handlers.ts": handlersFile("") });
    await expect.poll(jobs, SLOW).toEqual([{ status: "done", attempts: 1 }]);
    await sees(cli, "job.done");
    await expect.poll(() => read(`${cli.url}enqueue?name=greet`), SLOW).toContain("nickname");
    expect((await fetch(new URL("/other/", cli.url))).status).toBe(403);
    expect(await cli.stop()).toBe(0);
  });

  test("waits for the next save after a syntax error or a missing file, and rereads env files", async () => {
    writeAppFiles(folder, { "handlers.ts": "export const handlers = {" });
    const cli = await startCli(folder, ["dev", "--port", "0"]);
    await sees(cli, "Save a file to try again.");
    expect(cli.output()).toContain("handlers.ts:1:25");
    expect((await fetch(cli.url)).status).toBe(503);
    await insertJob();

    writeAppFiles(folder, { "handlers.ts": `export * from "./moved";` });
    await sees(cli, 'Could not resolve "./moved"');
    writeAppFiles(folder, {
      "moved.ts": `${handlersFile("")} console.log(process.env.WORD, process.env.NODE_ENV);`,
    });
    await expect.poll(jobs, SLOW).toEqual([{ status: "done", attempts: 1 }]);
    await sees(cli, "hello development");
    expect((await fetch(cli.url)).status).toBe(200);

    writeAppFiles(folder, { ".env": `APP_URL=${fixture.url}\nWORD=goodbye` });
    await sees(cli, "goodbye development");
    writeAppFiles(folder, { ".env.development": "WORD=welcome" });
    await sees(cli, "welcome development");
  });

  test("waits for the migration, and releases running jobs after an uncaught exception", async () => {
    const crash = `setTimeout(() => { throw new Error("oops"); }); ${HANGS}`;
    writeAppFiles(folder, { "handlers.ts": handlersFile(crash) });
    await insertJob();
    await fixture.rows("alter table queue_steps rename to absent");
    const cli = await startCli(folder, ["dev", "--port", "0"]);
    await sees(cli, "Waiting for you to run drizzle-kit migrate");
    await fixture.rows("alter table absent rename to queue_steps");
    await sees(cli, "Save a file to try again.");
    expect(cli.output()).toMatch(/oops\n.*handlers\.ts:1/);
    expect(await jobs()).toEqual([{ status: "queued", attempts: 0 }]);
  });

  test("leaves the inspector to the worker, and a preloaded listener does not end it", async () => {
    writeAppFiles(folder, {
      "handlers.ts": handlersFile(HANGS),
      "preload.cjs": `process.on("SIGTERM", () => process.exit(7));
        process.on("exit", () => process.send || console.log("watcher:", require("inspector").url()));`,
    });
    await insertJob();
    const NODE_OPTIONS = "--inspect=0 --require ./preload.cjs";
    const cli = await startCli(folder, ["dev", "--port", "0"], { NODE_OPTIONS });
    await sees(cli, "hanging");
    expect(await cli.stop("SIGTERM")).toBe(0);
    expect(await jobs()).toEqual([{ status: "queued", attempts: 0 }]);
    expect(cli.output()).toContain("watcher: undefined");
  });

  test.each(["SIGINT", "SIGKILL"] as const)("releases running jobs after %s", async (signal) => {
    writeAppFiles(folder, { "handlers.ts": handlersFile(HANGS) });
    await insertJob();
    const cli = await startCli(folder, ["dev", "--port", "0"]);
    await sees(cli, "hanging");
    await cli.stop(signal);
    expect(await jobs()).toEqual([{ status: "queued", attempts: 0 }]);
  });
});

test.each([
  ["dev", "createWorker({ ...options, schedules })"],
  ["dev", "createDrain({ ...options, schedules, maxDuration: { seconds: 10 } })"],
  ["worker", "createWorker({ ...options, schedules })"],
  [
    "worker",
    "createDrain({ ...options, schedules, longestRun: {}, maxDuration: { seconds: 10 } })",
  ],
])("%s runs the schedules of %s", async (command, call) => {
  writeAppFiles(folder, { "worker.ts": workerFile(call) });
  const cli = await startCli(folder, command === "dev" ? ["dev", "--port", "0"] : ["worker"]);
  await expect.poll(jobs, SLOW).toContainEqual({ status: "done", attempts: 1 });
  expect(await cli.stop("SIGTERM")).toBe(0);
});

test("dev, the studio and run-schedule run a schedule now, and the schedules command shows its pattern", async () => {
  const yearly = `{ job: "greet", cron: "0 0 1 1 *", timeZone: "Asia/Tokyo", payload: {} }`;
  writeAppFiles(folder, {
    "worker.ts": workerFile(`createWorker({ ...options, schedules: { yearly: ${yearly} } })`),
  });
  const runNow = async ({ url }: CliProcess): Promise<string> => {
    const response = await fetch(`${url}schedules`, {
      method: "POST",
      headers: { origin: new URL(url).origin },
      body: new URLSearchParams({ action: "run-schedule", name: "yearly" }),
    });
    return response.text();
  };
  const dev = await startCli(folder, ["dev", "--port", "0"]);
  await sees(dev, "Worker started");
  expect(await runNow(dev)).toContain("Enqueued.");
  await expect.poll(jobs, SLOW).toEqual([{ status: "done", attempts: 1 }]);
  await dev.stop();

  const studio = await startCli(folder, [
    "studio",
    "worker.ts",
    "--port",
    "0",
    "--url",
    fixture.url,
  ]);
  expect(await runNow(studio)).toContain("Enqueued.");
  const listing = await startCli(folder, ["schedules", "--url", fixture.url]);
  // A run by hand is no occurrence, so the schedule has not been due since it was registered.
  await expect.poll(listing.output, SLOW).toMatch(/yearly +0 0 1 1 \* Asia\/Tokyo +(\S+ )+ +2\n/);
  const command = await startCli(folder, [
    "run-schedule",
    "yearly",
    "worker.ts",
    "--url",
    fixture.url,
  ]);
  await expect.poll(command.output, SLOW).toContain("yearly: Enqueued job 3.");
});

describe("worker", () => {
  test.each(["node-postgres", "postgres-js"])(
    "on %s, finishes a running job after SIGTERM, and exits with 0 and only then calls the app's listener",
    async (driver) => {
      const body = `console.log("running in", process.env.NODE_ENV);
        await new Promise((resolve) => process.once("SIGTERM", () => setTimeout(resolve, 300)));`;
      writeAppFiles(folder, { "db.ts": dbFile(driver), "handlers.ts": handlersFile(body) });
      await insertJob();
      const cli = await startCli(folder, ["worker"]);
      await sees(cli, "running in production");
      expect(await cli.stop("SIGTERM")).toBe(0);
      expect(await jobs()).toEqual([{ status: "done", attempts: 1 }]);
      expect(cli.output()).toContain("cleaning up");
    },
  );

  test("--health refuses a taken port, and stays alive but not ready from SIGTERM until the exit", async () => {
    const until = (file: string) =>
      `while (!(await import("node:fs")).existsSync("${file}")) await new Promise((end) => setTimeout(end, 10));`;
    writeAppFiles(folder, {
      "handlers.ts": handlersFile(`console.log("running"); ${until("finish")}`),
      "worker.ts": workerFile("createWorker({ ...options, concurrency: 1 })"),
      "db.ts": dbFile("node-postgres")
        .replace('"SIGTERM", ', "$&async ")
        .replace("process.exit", `${until("exit")} $&`),
    });
    const address = `127.0.0.1:${await freePort()}`;
    const probe = () =>
      Promise.all(
        ["alive", "ready"].map(async (path) => (await fetch(`http://${address}/${path}`)).status),
      );
    await insertJob();
    const cli = await startCli(folder, ["worker", "--health", address]);
    await sees(cli, "running");
    expect(await probe()).toEqual([200, 200]);

    await insertJob();
    const second = await startCli(folder, ["worker", "--health", address]);
    expect(await second.exited).toBe(2);
    expect(second.output()).toContain("is already in use");

    const stopped = cli.stop("SIGTERM");
    await expect.poll(probe, SLOW).toEqual([200, 503]);
    writeAppFiles(folder, { finish: "" });
    await sees(cli, "cleaning up");
    expect(await probe()).toEqual([200, 503]);
    writeAppFiles(folder, { exit: "" });
    expect(await stopped).toBe(0);
    expect(await jobs()).toEqual([
      { status: "done", attempts: 1 },
      { status: "queued", attempts: 0 },
    ]);
  });

  test("a preloaded tracer flushes after the jobs, although it returns no promise and raises the signal again", async () => {
    const body = `console.log("running"); await new Promise((end) => process.once("SIGTERM", end));
      console.log("finished");`;
    writeAppFiles(folder, {
      "db.ts": dbFile("node-postgres").replace("process.exit(0);", ""),
      "handlers.ts": handlersFile(body),
      "tracer.mjs": `process.once("SIGTERM", () => {
        console.log("flushing");
        process.kill(process.pid, "SIGTERM");
        setTimeout(() => { console.log("flushed"); process.exit(0); }, 1500);
      });`,
    });
    await insertJob();
    const cli = await startCli(folder, ["worker"], { NODE_OPTIONS: "--import ./tracer.mjs" });
    await sees(cli, "running");
    expect(await cli.stop("SIGTERM")).toBe(0);
    expect(await jobs()).toEqual([{ status: "done", attempts: 1 }]);
    expect(cli.output()).toMatch(/finished.*flushing.*flushed/s);
  });

  test("after a forgotten await, finishes running jobs and exits with 1, although the app exits with 0", async () => {
    const body = `void Promise.reject(new Error("oops")); await new Promise((end) => setImmediate(end));`;
    writeAppFiles(folder, { "handlers.ts": handlersFile(body) });
    await insertJob();
    const cli = await startCli(folder, ["worker"]);
    expect(await cli.exited).toBe(1);
    expect(await jobs()).toEqual([{ status: "done", attempts: 1 }]);
    expect(cli.output()).toContain("Unhandled rejection: Error: oops");
    expect(cli.output()).toContain("The app had an uncaught error.");
    expect(cli.output()).toContain("cleaning up");
  });

  test("--env overrides the shell's database under any name, and --url is rejected", async () => {
    const shell = { APP_URL: `${fixture.url}_gone` };
    const cli = await startCli(folder, ["worker", "--env", ".env"], shell);
    expect(cli.output()).toContain(`Worker started on the database ${fixture.name}.`);
    expect(await cli.stop()).toBe(0);
    const rejected = await startCli(folder, ["worker", "--url", fixture.url]);
    expect(rejected.output()).toContain("Omit --url");
  });

  test("exits with 1 if a handler outlasts the grace period and ignores its signal", async () => {
    writeAppFiles(folder, { "handlers.ts": handlersFile(HANGS) });
    await insertJob();
    const cli = await startCli(folder, ["worker", "--grace-period", "10ms"]);
    await sees(cli, "hanging");
    expect(await cli.stop("SIGTERM")).toBe(1);
    expect(cli.output()).toContain("Abandoned until their leases expire");
  });

  test("exits with 1 once the worker is no longer alive", async () => {
    const call = `{ ...real, [key]: real[key], health: () => {
      const health = real.health();
      return health.isReady ? { ...health, isAlive: false, problem: "Wedged." } : health } }`;
    const real = `const real = createWorker({ queue, db, handlers }), key = Symbol.for("drizzle-queue.worker-options");`;
    writeAppFiles(folder, { "worker.ts": real + workerFile(call) });
    const cli = await startCli(folder, ["worker"]);
    expect(await cli.exited).toBe(1);
    expect(cli.output()).toContain("Wedged.");
  });

  test("one signal is not counted twice if the app calls runUntilSignal for another worker", async () => {
    const other = `import { runUntilSignal } from "drizzle-queue/worker";
      import { createQueue } from "drizzle-queue";
      const idle = createQueue({ jobs: { idle: queue.jobs.greet } });
      void runUntilSignal(createWorker({ queue: idle, db, handlers: { idle() {} } }));`;
    const slow = `console.log("running"); await new Promise((end) => process.once("SIGTERM", () => setTimeout(end, 400)));`;
    writeAppFiles(folder, {
      "db.ts": dbFile("node-postgres").replace(/process\.exit\(0\);|setInterval.*/g, ""),
      "handlers.ts": handlersFile(slow),
      "worker.ts": workerFile("createWorker(options)") + other,
    });
    await insertJob();
    const cli = await startCli(folder, ["worker"]);
    await sees(cli, "running");
    expect(await cli.stop("SIGTERM")).toBe(0);
    expect(await jobs()).toEqual([{ status: "done", attempts: 1 }]);
  });

  test.each([
    ["queue.ts", {}, "must export exactly one worker or drain"],
    [
      "worker.ts",
      { "worker.ts": workerFile("createWorker(options), other = createWorker(options)") },
      "run one process for each, or start them in a script",
    ],
    [
      "worker.ts",
      { "worker.ts": `${workerFile("createWorker(options)")} await worker.start();` },
      "starts its worker",
    ],
    [
      "worker.ts",
      { "queue.ts": queueFile("name").replace("jobs:", `tables: { schema: "x" }, jobs:`) },
      "queue_jobs",
    ],
    ["worker.ts", { ".env": `APP_URL=${fixture.url}_gone` }, "does not exist"],
  ])("exits with 2 if %s with %j cannot start", async (file, files, message) => {
    writeAppFiles(folder, files);
    const cli = await startCli(folder, ["worker", file]);
    expect({ code: await cli.exited, output: cli.output() }).toEqual({
      code: 2,
      output: expect.stringContaining(message),
    });
  });
});

test("status runs none of the app's code", async () => {
  writeAppFiles(folder, {
    ".env": "POSTGRES_DB=dev",
    "db.ts": `${dbFile("postgres-js")} (await import("node:fs")).writeFileSync("imported", "");`,
  });
  const cli = await startCli(folder, ["status"], { DATABASE_URL: fixture.url });
  expect([await cli.exited, existsSync(join(folder, "imported"))]).toEqual([0, false]);
});

test("check defaults to the worker's file, and uses its handlers", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload) values ('default', 'greet', '{"name": 1}')`,
  );
  const cli = await startCli(folder, ["check", "--url", fixture.url]);
  expect(await cli.exited).toBe(1);
  expect(cli.output()).toContain("invalid_type");
});

test.each([["dev"], ["studio", "worker.ts", "--url-variable", "APP_URL"]])(
  "%s answers a form of 50 MB with 413",
  SLOW,
  async (...args) => {
    const { url } = await startCli(folder, [...args, "--port", String(await freePort())]);
    for (const how of UPLOADS) expect(await uploadThenRead(url, how)).toMatch(TOO_LARGE_RESPONSE);
    expect((await fetch(url)).status).toBe(200);
  },
);

test.each(["dev", "worker", "build", "check", "studio"])(
  "%s names a tsconfig.json in UTF-16",
  SLOW,
  async (command) => {
    const config = join(folder, "tsconfig.json");
    writeFileSync(config, "\uFEFF{}", "utf16le");
    onTestFinished(() => rmSync(config));
    const cli = await startCli(folder, [command, "worker.ts"], { DATABASE_URL: fixture.url });
    await expect.poll(cli.output, SLOW).toContain("tsconfig.json is in UTF-16, which cannot be");
  },
);
