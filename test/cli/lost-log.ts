/** Runs a worker whose stdout or stderr cannot be written. It needs Linux, for /dev/full. */
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { closeSync, constants, existsSync, openSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { afterAll, beforeEach, onTestFinished } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../support/app-folder.js";
import { openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

export const HAS_FULL_DISK: boolean = existsSync("/dev/full");
export const CLI = "node_modules/drizzle-queue/dist/cli/main.js";
export const RUNNERS = {
  worker: [CLI, "worker", "worker.js"],
  dev: [CLI, "dev", "worker.js", "--port", "0"],
  "a built worker": [".worker/worker.mjs"],
  runUntilSignal: ["script.js"],
} as const;

type Runner = keyof typeof RUNNERS;
type Streams = "stdout" | "stderr" | "both";
type Loss = "a closed pipe" | "a full disk" | "an unread pipe";

const FILES = {
  // Makes the CLI write to stderr before it loads the app.
  ".env": "WORD=hello",
  "worker.js": `import { once } from "node:events";
    import { appendFileSync } from "node:fs";
    import { setImmediate } from "node:timers/promises";
    import { drizzle } from "drizzle-orm/node-postgres";
    import { createQueue, defineJob } from "drizzle-queue";
    import { createWorker } from "drizzle-queue/worker";
    import { z } from "zod";
    export const note = (text) => appendFileSync(process.env.NOTES, text + "\\n");
    // Node's console ignores a stream's first error, so this writes repeatedly.
    export async function log() {
      for (let round = 0; round < 3; round++) {
        console.log("line");
        console.error("line");
        await setImmediate();
        for (const stream of [process.stdout, process.stderr]) stream.write("x".repeat(400_000));
        await setImmediate();
      }
    }
    if (process.env.LISTENS)
      for (const name of ["stdout", "stderr"])
        process[name].on("error", ({ code }) => note(name + " " + code));
    async function work({ payload: { ending } }) {
      await log();
      if (ending === "return") return;
      if (ending === "crash") {
        process.nextTick(() => { throw new Error("oops"); });
        return log();
      }
      const signalled = Promise.race([once(process, "SIGTERM"), once(process, "SIGINT")]);
      note("waiting");
      await signalled;
      await log();
      if (process.env.DRIZZLE_QUEUE_DEV) await new Promise(() => {});
    }
    const payload = z.object({ ending: z.string() });
    const queue = createQueue({ jobs: { work: defineJob({ payload }) } });
    export const db = drizzle(process.env.DATABASE_URL);
    export const worker = createWorker({ queue, db, handlers: { work }, concurrency: 1 });`,
  "script.js": `import { runUntilSignal } from "drizzle-queue/worker";
    import { db, log, note, worker } from "./worker.js";
    await runUntilSignal(worker);
    await log();
    await db.$client.end();
    note("cleaned up");`,
};

export interface LoggingApp {
  readonly folder: string;
  start(
    args: readonly string[],
    streams: Streams,
    loss: Loss,
    env?: NodeJS.ProcessEnv,
  ): ChildProcess;
  /** Enqueues a job that logs, and then returns, waits for a signal or causes an uncaught error. */
  enqueue(ending: "return" | "wait" | "crash"): Promise<unknown>;
  jobs(): Promise<unknown[]>;
  /** What the app has reported, and the output of the stream that still works. */
  notes(): string;
  waitForNote(text: string): Promise<unknown>;
  /** Sends SIGTERM during the second job. Returns the exit code and the jobs. */
  readonly runTwoJobs: (runner: Runner, streams: Streams, loss: Loss) => Promise<object>;
}

export const DONE = { status: "done", attempts: 1 } as const;
export const RELEASED = { status: "queued", attempts: 0 } as const;

const hasExited = (child: ChildProcess): boolean => (child.exitCode ?? child.signalCode) !== null;

export async function waitForExit(child: ChildProcess): Promise<number | string | null> {
  await waitUntil("the process has exited", () => hasExited(child));
  return child.exitCode ?? child.signalCode;
}

/** Node's own "pipe" is a socket, and cannot be shared by both streams as with `2>&1`. */
function openLostLog(folder: string, loss: Loss): number {
  if (loss === "a full disk") return openSync("/dev/full", "w");
  const path = join(folder, "pipe");
  execFileSync("mkfifo", [path]);
  const reader = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK);
  const writer = openSync(path, "w");
  rmSync(path);
  if (loss === "a closed pipe") closeSync(reader);
  else onTestFinished(() => closeSync(reader));
  return writer;
}

export async function createLoggingApp(): Promise<LoggingApp> {
  const fixture = await openFixture();
  const folder = createAppFolder(["drizzle-orm", "zod", "croner", "pg", "esbuild", "@vercel/nft"]);
  const notesFile = join(folder, "notes");
  afterAll(async () => {
    rmSync(folder, { recursive: true });
    await fixture.close();
  });
  beforeEach(async () => {
    await fixture.clear();
    writeAppFiles(folder, { notes: "" });
  });
  await installOwnPackage(folder);
  writeAppFiles(folder, FILES);
  const app: LoggingApp = {
    folder,
    start(args, streams, loss, env) {
      const lost = openLostLog(folder, loss);
      const kept = openSync(notesFile, "a");
      const child = spawn(process.execPath, args, {
        cwd: folder,
        env: {
          ...process.env,
          NODE_ENV: undefined,
          DATABASE_URL: fixture.url,
          NOTES: notesFile,
          ...env,
        },
        stdio: ["ignore", streams === "stderr" ? kept : lost, streams === "stdout" ? kept : lost],
        detached: true,
      });
      for (const descriptor of [lost, kept]) closeSync(descriptor);
      onTestFinished(() => {
        try {
          // The group includes the child of `dev`, which would outlive it if it spun.
          process.kill(-Number(child.pid), "SIGKILL");
        } catch (error) {
          if ((error as NodeJS.ErrnoException).code !== "ESRCH") throw error;
        }
      });
      return child;
    },
    enqueue: (ending) =>
      fixture.rows(
        `insert into queue_jobs (queue, name, payload, max_attempts)
          values ('default', 'work', jsonb_build_object('ending', $1::text), 2)`,
        [ending],
      ),
    jobs: () => fixture.rows("select status, attempts from queue_jobs order by id"),
    notes: () => readFileSync(notesFile, "utf8").replaceAll(/xx+/g, ""),
    waitForNote: (text) => waitUntil(`the app notes "${text}"`, () => app.notes().includes(text)),
    async runTwoJobs(runner, streams, loss) {
      await app.enqueue("return");
      await app.enqueue("wait");
      const child = app.start(RUNNERS[runner], streams, loss);
      await waitUntil(
        "the second job waits",
        () => hasExited(child) || app.notes().includes("waiting"),
      );
      child.kill("SIGTERM");
      return { exit: await waitForExit(child), jobs: await app.jobs() };
    },
  };
  return app;
}
