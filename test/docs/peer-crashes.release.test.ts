/** Kills a worker's process during a job, on the real libraries and with the manual's settings. */
import { setTimeout as sleep } from "node:timers/promises";
import { expect, test } from "vitest";
import { installFixture } from "../support/matrix/install-fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { type Library, openBullMq, openGraphileWorker } from "./peers/libraries.js";
import { advice, openPorted } from "./peers/ported.js";

const add = (library: Library) => library.add({ postId: "1", text: "" }, new Date());

/** Resolves when a new worker process has started a job and died. */
async function crash(library: string, url: string, options: object = {}): Promise<void> {
  const args = [library, url, installFixture("test/docs/peers"), JSON.stringify(options)];
  const child = spawnWorkerProcess(new URL("./peers/crashing-worker.ts", import.meta.url), {
    args,
  });
  expect((await child.exit).signal, child.stderr()).toBe("SIGKILL");
}

test.for([
  { crashes: 1, outcome: { runs: 1, hasFailed: false } },
  { crashes: 2, outcome: { runs: 0, hasFailed: true } },
])("BullMQ and its port agree after $crashes crashes", async ({ crashes, outcome }) => {
  const shortLock = { lockDuration: 1_000, stalledInterval: 250 };
  const settings = {
    ...advice("BullMQ", "a crash"),
    ...advice("BullMQ", "backoff"),
    lease: { seconds: 3 },
  };
  const [peer, port] = [await openBullMq(), await openPorted(settings)];
  const portState = async () => {
    const [job] = await port.fixture.rows<{ status: string }>("select status from queue_jobs");
    return job?.status;
  };
  const cases = [
    ["BullMQ", peer, peer.url, shortLock, shortLock, peer.firstJobState],
    ["drizzle-queue", port, port.fixture.url, settings, {}, portState],
  ] as const;

  const outcomes = cases.map(async ([name, library, url, crashing, healthy, readState]) => {
    let runs = 0;
    await add(library);
    for (let count = 0; count < crashes; count += 1) await crash(name, url, crashing);
    await library.work(async () => {
      runs += 1;
    }, healthy);
    await waitUntil("the job ends", async () =>
      ["completed", "done", "failed"].includes((await readState()) ?? ""),
    );
    return { runs, hasFailed: (await readState()) === "failed" };
  });

  expect(await Promise.all(outcomes)).toEqual([outcome, outcome]);
});

test("graphile-worker leaves a crashed job locked for 4 hours", async () => {
  const peer = await openGraphileWorker();
  const preset = { worker: { minResetLockedInterval: 100, maxResetLockedInterval: 200 } };
  const backdate = (age: string) =>
    peer.fixture.rows(
      `update graphile_worker._private_jobs set locked_at = now() - interval '${age}'`,
    );
  let runs = 0;
  await add(peer);
  await crash("graphile-worker", peer.fixture.url);

  await backdate("239 minutes");
  await peer.work(
    async () => {
      runs += 1;
    },
    { preset },
  );
  await sleep(1_500); // No condition can show that the job stays locked.
  expect(runs).toBe(0);

  await backdate("241 minutes");
  await expect.poll(() => runs, { timeout: 20_000 }).toBe(1);
});
