import { spawn } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath, pathToFileURL } from "node:url";
import { isDeepStrictEqual } from "node:util";
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker, runUntilSignal, type Worker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { z } from "zod";
import { withResolvers } from "../../src/base/with-resolvers.js";
import { RELEASE_RUNNING_JOBS } from "../../src/worker/stop.js";
import { afterTest } from "../support/current-test.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { NEVER_MS, setTiming } from "../support/timing.js";
import { waitUntil } from "../support/wait-until.js";
import { bundle, spawnWorkerProcess, type WorkerProcess } from "../support/worker-process.js";

const SCRIPT = fileURLToPath(new URL("./signal-process.ts", import.meta.url));
const RELEASED = { status: "queued", attempts: 0 };
const payload = z.object({ waitsIn: z.string() });
const queue = createQueue({ jobs: { slow: defineJob({ payload, maxAttempts: 2 }) } });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => {
  vi.restoreAllMocks();
  return fixture.clear();
});
afterAll(() => fixture.close());

const enqueue = (waitsIn: string): Promise<unknown> =>
  fixture.db.transaction((tx) => queue.enqueue(tx, "slow", { waitsIn }));
const jobs = (): Promise<unknown[]> => fixture.rows("select status, attempts from queue_jobs");
const idleWorker = (): Worker => createWorker({ queue, db: fixture.db, handlers: { slow() {} } });
const listeners = (): unknown[] => [process.listeners("SIGINT"), process.listeners("SIGTERM")];

async function runJobs(waits: string[], args = ["600"], env = {}): Promise<WorkerProcess> {
  for (const waitsIn of waits) await enqueue(waitsIn);
  const child = spawnWorkerProcess(SCRIPT, { args, env: { DATABASE_URL: fixture.url, ...env } });
  for (const _ of waits) await child.waitFor("running");
  return child;
}

async function signalTwice(child: WorkerProcess, signal: NodeJS.Signals): Promise<void> {
  child.kill(signal);
  await child.waitFor("accepts a second signal");
  child.kill(signal);
}

test("one signal stops eleven workers, without a warning about listeners", async () => {
  const child = await runJobs(["handler", "commit", "step"], Array(11).fill("600"));
  const lines = (): string[] => child.stderr().trimEnd().split("\n");
  child.kill("SIGTERM");
  await waitUntil("all workers are stopping", () => lines().length >= 11);
  child.kill("SIGUSR2");
  expect(await child.exit).toEqual({ code: 0, signal: null });
  expect(lines()).toEqual(Array(11).fill(expect.stringMatching(/^Stopping the worker\./)));
  expect(await jobs()).toMatchObject(Array(3).fill({ status: "done" }));
});

test("a worker still stops on a signal after another has ended", async () => {
  const before = listeners();
  vi.spyOn(console, "warn").mockImplementation(() => {});
  const [first, second] = [idleWorker(), idleWorker()];
  const [firstRun, secondRun] = [runUntilSignal(first), runUntilSignal(second)];
  await waitUntil("both are ready", () => first.health().isReady && second.health().isReady);
  await first.stop();
  await firstRun;
  for (const listener of process.listeners("SIGTERM"))
    if (!before.flat().includes(listener)) listener("SIGTERM");
  await secondRun;
  expect(second.health().status).toBe("stopped");
  await expect.poll(listeners).toEqual(before);
});

test("a second signal releases the jobs of all workers, runs deferred functions and exits", async () => {
  const child = await runJobs(["handler", "commit", "step", "step.commit"], ["600", "600"]);
  await signalTwice(child, "SIGINT");
  expect(await child.exit).toEqual({ code: 130, signal: null });
  expect(await jobs()).toEqual(Array(4).fill(RELEASED));
  expect(child.messages.slice(5)).toEqual(Array(4).fill({ type: "deferred" }));
  expect(child.stderr()).not.toContain("Abandoned");
});

test("a second signal exits if the database is unreachable, and names the jobs left", async () => {
  const proxy = await createTcpProxy(fixture.url);
  afterTest(() => proxy.close());
  const env = { DATABASE_URL: proxy.url, RELEASE_MS: "50" };
  const child = await runJobs(["handler"], ["600"], env);
  proxy.stall();
  await signalTwice(child, "SIGTERM");
  expect(await child.exit).toEqual({ code: 143, signal: null });
  expect(child.stderr()).toMatch(/Abandoned until their leases expire: jobs \d+\./);
});

test("an abandoned handler does not keep the process alive", async () => {
  const child = await runJobs(["commit"], ["0"]);
  child.kill("SIGTERM");
  await child.waitFor("resolved");
  expect(await child.exit).toEqual({ code: 1, signal: null });
  expect(child.stderr()).toContain("Abandoned");
});

test("a signal stops a worker that is still connecting", async () => {
  const proxy = await createTcpProxy(fixture.url);
  afterTest(() => proxy.close());
  proxy.stall();
  const child = await runJobs([], ["600"], { DATABASE_URL: proxy.url });
  await waitUntil("the worker connects", () => proxy.connections.length > 0);
  child.kill("SIGINT");
  await child.waitFor("resolved");
  expect(await child.exit).toEqual({ code: 1, signal: null });
});

test("a forwarded copy of the first signal is ignored, and the listeners are removed", async () => {
  const before = listeners();
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  const worker = idleWorker();
  const running = runUntilSignal(worker);
  await waitUntil("the worker is ready", () => worker.health().isReady);
  const onSignal = process.listeners("SIGINT").at(-1);
  onSignal?.("SIGINT");
  onSignal?.("SIGINT");
  await running;
  expect(warn.mock.calls).toEqual([["Stopping the worker. No jobs are running."]]);
  await waitUntil("the listeners are removed", () => isDeepStrictEqual(listeners(), before));
});

test("a copy of the first signal is ignored although a blocked event loop delays it", async () => {
  const child = await runJobs(["handler"], ["600"], { DELAYS_DUPLICATE: "1" });
  child.kill("SIGINT");
  await child.waitFor("accepts a second signal");
  child.kill("SIGUSR2");
  expect(await child.exit).toEqual({ code: 0, signal: null });
});

test.each(["commit", "step.commit"])(
  "a %s that outlasts the release writes nothing",
  async (waitsIn) => {
    setTiming({ releaseMs: NEVER_MS });
    const [written, resumed] = [withResolvers<void>(), withResolvers<void>()];
    afterTest(() => resumed.resolve());
    const write = async (tx: Pick<Fixture["db"], "execute">): Promise<void> => {
      await tx.execute(sql`insert into effects default values`);
      written.resolve();
      await resumed.promise;
    };
    await fixture.rows("create table if not exists effects ()");
    await enqueue(waitsIn);
    const worker = createWorker({
      queue,
      db: fixture.db,
      instrumentation: [],
      handlers: {
        async slow({ commit, step, log }) {
          log.info("writing");
          await (waitsIn === "commit" ? commit(write) : step.commit("write", write));
        },
      },
    });
    await worker.start();
    await written.promise;
    expect(await worker.stop(RELEASE_RUNNING_JOBS)).toMatchObject({ abandoned: [] });
    resumed.resolve();
    // The lock waits for the handler's transaction to end.
    await fixture.db.transaction((tx) => tx.execute(sql`lock table effects`));
    expect(await fixture.rows("select from effects")).toEqual([]);
    expect(await jobs()).toEqual([RELEASED]);
  },
);

test.each([
  ["before its commit is released", false, RELEASED],
  ["in its commit may still finish", true, { status: "done", attempts: 1 }],
])("each job of a batch is counted, and a batch %s", async (_, isInCommit, expected) => {
  setTiming({ releaseMs: NEVER_MS });
  const before = listeners();
  const warn = vi.spyOn(console, "warn").mockReturnValue();
  const [waiting, resumed] = [withResolvers<void>(), withResolvers<void>()];
  const wait = (): Promise<void> => (waiting.resolve(), resumed.promise);
  const batched = createQueue({ jobs: { slow: defineJob({ payload }) } });
  for (const waitsIn of "abc") await batched.enqueueNow(fixture.db, "slow", { waitsIn });
  const worker = createWorker({
    queue: batched,
    db: fixture.db,
    instrumentation: [],
    handlers: {
      slow: {
        batch: { max: 3 },
        async run({ commit }) {
          if (!isInCommit) await wait();
          await commit(wait);
        },
      },
    },
  });
  const running = runUntilSignal(worker);
  await waiting.promise;
  process.listeners("SIGINT").at(-1)?.("SIGINT");
  const stopped = worker.stop(RELEASE_RUNNING_JOBS);
  resumed.resolve();
  await Promise.all([running, stopped]);
  await waitUntil("the listeners are removed", () => isDeepStrictEqual(listeners(), before));
  expect(warn.mock.calls).toEqual([[expect.stringContaining("for 3 running jobs")]]);
  expect(await jobs()).toEqual(Array(3).fill(expected));
});

test("resolves if the app stops the worker", async () => {
  const before = listeners();
  const worker = idleWorker();
  const running = runUntilSignal(worker);
  await waitUntil("the worker is ready", () => worker.health().isReady);
  await worker.stop();
  await running;
  expect(listeners()).toEqual(before);
});

test("rejects bad arguments and a failed start, leaving no listeners", async () => {
  const before = listeners();
  const worker = { ...idleWorker(), start: () => Promise.reject(new Error("no tables")) };
  await expect(runUntilSignal(undefined as never)).rejects.toThrow("created by createWorker()");
  for (const options of [30, null, { grace: 1 }, { gracePeriod: 30 }])
    await expect(runUntilSignal(worker, options as never)).rejects.toThrow("runUntilSignal()");
  await expect(runUntilSignal(worker)).rejects.toThrow("no tables");
  expect(listeners()).toEqual(before);
});

test.each([
  ["tsx watch", [join(process.cwd(), "node_modules/tsx/dist/cli.mjs"), "watch"]],
  ["node --watch", ["--watch"]],
])("under %s, saves and Ctrl-C cost a running job no attempt", async (_, args) => {
  const cwd = mkdtempSync(join(tmpdir(), "watched-worker-"));
  const file = join(cwd, "worker.mjs");
  appendFileSync(file, `import "${pathToFileURL(bundle(SCRIPT)).href}";`);
  await enqueue("handler");
  const env = { ...process.env, DATABASE_URL: fixture.url, DRIZZLE_QUEUE_DEV: "1" };
  const watcher = spawn(process.execPath, [...args, file, "600"], { cwd, env, detached: true });
  const closed = once(watcher, "close");
  const signalGroup = (signal: string): unknown => process.kill(-Number(watcher.pid), signal);
  afterTest(() => {
    if (watcher.stdout.readable) signalGroup("SIGKILL");
    rmSync(cwd, { recursive: true });
  });
  let output = "";
  watcher.stdout.on("data", (chunk: Buffer) => {
    output += chunk.toString();
  });
  for (const run of [1, 2, 3]) {
    if (run > 1) appendFileSync(file, "\n");
    await waitUntil(`run ${run} starts`, () => output.split('"attempt":1').length > run);
  }
  signalGroup("SIGINT");
  await closed;
  expect(await jobs()).toEqual([RELEASED]);
});
