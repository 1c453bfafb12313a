/** Enqueues a key again in each state of its job, on a real library and on our recipe for it. */
import { setTimeout as sleep } from "node:timers/promises";
import { expect, test } from "vitest";
import { createGate } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { type Library, openBullMq, openGraphileWorker, openPgBoss } from "./peers/libraries.js";
import { advice, openJobKeyRecipe, openPorted, statelyOptions } from "./peers/ported.js";

const HOUR_MS = 3_600_000;
const SOON_MS = 2_000;
/** How long a job gets to start before we conclude that it will not. pg-boss polls twice a second. */
const SETTLE_MS = 2_500;

/** The delays of the payloads "a" and "b", which are both enqueued before a worker starts. */
const WAITING = {
  due: [0, 0],
  dueThenLater: [0, HOUR_MS],
  delayed: [SOON_MS, SOON_MS],
  delayedThenLater: [SOON_MS, HOUR_MS],
  delayedThenEarlier: [HOUR_MS, 0],
} as const;
/** The states in which "a" is when "b" is enqueued. */
const STARTED = ["running", "retrying", "failed", "done"];

/** Returns, for each scenario, the payloads that ran. A dot marks the end of a run that was held. */
async function runScenarios(
  library: Library,
  jobOptions: (key: string) => object,
  workerOptions: object,
): Promise<Record<string, string>> {
  const runs = Object.fromEntries([...Object.keys(WAITING), ...STARTED].map((key) => [key, ""]));
  const add = (postId: string, text: string, delayMs = 0) =>
    library.add({ postId, text }, new Date(Date.now() + delayMs), jobOptions(postId));
  const gate = createGate();
  for (const [key, [first, second]] of Object.entries(WAITING)) {
    await add(key, "a", first);
    await add(key, "b", second);
  }
  for (const key of STARTED) await add(key, "a");
  try {
    await library.work(async ({ postId, text }) => {
      runs[postId] += text;
      if (text !== "a") return;
      if (postId === "retrying" || postId === "failed") throw new Error("The site is down.");
      if (postId !== "running") return;
      await gate.opened;
      runs[postId] += ".";
    }, workerOptions);
    await waitUntil("the first jobs start", () => STARTED.every((key) => runs[key] === "a"));
    await sleep(700); // The outcomes are stored, and graphile-worker's retry is not yet due.
    for (const key of STARTED) await add(key, "b");
    await sleep(SETTLE_MS);
  } finally {
    gate.open();
  }
  await sleep(SETTLE_MS);
  // graphile-worker's backoff cannot be set, so ignore how often it has retried "a".
  return { ...runs, retrying: runs["retrying"]?.replace(/^a+/, "a") ?? "" };
}

const attempts = (key: string): number => (key === "failed" ? 1 : 9);
const pgBoss = (policy: string) => async () =>
  runScenarios(
    await openPgBoss({ policy, retryDelay: 3_600 }),
    (key) => ({ singletonKey: key, retryLimit: attempts(key) - 1 }),
    { localConcurrency: 10 },
  );
const graphileWorker = (jobKeyMode: string) => async () =>
  runScenarios(
    await openGraphileWorker(),
    (jobKey) => ({ jobKey, jobKeyMode, maxAttempts: attempts(jobKey) }),
    { concurrency: 4 },
  );
const bullMq = (options: (key: string) => object) => async () =>
  runScenarios(
    await openBullMq(),
    (key) => ({ ...options(key), attempts: attempts(key), backoff: HOUR_MS }),
    { concurrency: 10 },
  );

const slowRetry = { backoff: { hours: 1 } };
const keepKey = (row: string) => () =>
  openPorted({
    ...slowRetry,
    ...advice("Say how long keys last", row, "keepKey: "),
    idempotencyKey: (post: { postId: string }) => post.postId,
  });

const FIRST_WINS = {
  due: "a",
  dueThenLater: "a",
  delayed: "a",
  delayedThenLater: "a",
  delayedThenEarlier: "",
  running: "a.",
  retrying: "a",
  failed: "ab",
  done: "ab",
};
const STATELY = { ...FIRST_WINS, running: "a.b", retrying: "ab" };
const LATEST_PAYLOAD = {
  due: "b",
  dueThenLater: "b",
  delayed: "b",
  delayedThenLater: "b",
  delayedThenEarlier: "b",
};

// Each entry of `differences` is our result where it is not theirs. The page must state it.
test.for([
  {
    title: "graphile-worker's jobKey",
    peer: graphileWorker("replace"),
    port: () => openJobKeyRecipe(slowRetry),
    theirs: {
      ...STATELY,
      ...LATEST_PAYLOAD,
      dueThenLater: "",
      delayedThenLater: "",
      running: "ab.",
    },
    differences: { running: "a.b" },
  },
  {
    title: "graphile-worker's unsafe_dedupe",
    peer: graphileWorker("unsafe_dedupe"),
    port: keepKey("unsafe_dedupe"),
    theirs: { ...FIRST_WINS, failed: "a" },
    differences: { failed: "ab" },
  },
  {
    title: "pg-boss's exclusive policy",
    peer: pgBoss("exclusive"),
    port: keepKey("`exclusive`"),
    theirs: FIRST_WINS,
    differences: {},
  },
  {
    title: "pg-boss's stately policy",
    peer: pgBoss("stately"),
    port: () => openPorted({ ...slowRetry, ...statelyOptions() }),
    theirs: STATELY,
    differences: { ...LATEST_PAYLOAD, retrying: "a" },
  },
  {
    title: "pg-boss's stately policy, with cancelsRunning",
    peer: pgBoss("stately"),
    port: () => openPorted({ ...slowRetry, ...statelyOptions({ cancelsRunning: true }) }),
    theirs: STATELY,
    differences: LATEST_PAYLOAD,
  },
  {
    title: "BullMQ's deduplication",
    peer: bullMq((id) => ({ deduplication: { id } })),
    port: keepKey("`deduplication`"),
    theirs: FIRST_WINS,
    differences: {},
  },
  {
    title: "BullMQ's jobId with removeOnComplete",
    peer: bullMq((jobId) => ({ jobId: `post-${jobId}`, removeOnComplete: true })),
    port: keepKey("`jobId`"),
    theirs: { ...FIRST_WINS, failed: "a" },
    differences: { failed: "ab" },
  },
])("the port of $title differs only as stated", async ({ peer, port, theirs, differences }) => {
  const ported = await port();

  const [real, ours] = await Promise.all([peer(), runScenarios(ported, () => ({}), {})]);

  expect({ real, ours }).toEqual({ real: theirs, ours: { ...theirs, ...differences } });
});

test("pg-boss's standard policy ignores a key, like a job without one", async () => {
  const [peer, port] = [await openPgBoss(), await openPorted({})];
  for (const text of ["a", "b"]) {
    await peer.add({ postId: "1", text }, new Date(), { singletonKey: "1" });
    await port.add({ postId: "1", text }, new Date());
  }

  expect([await peer.count(), await port.count()]).toEqual([2, 2]);
});

test("concurrent calls of the port of jobKey leave one job", async () => {
  const library = await openJobKeyRecipe({});
  const ran: string[] = [];
  await Promise.all(
    ["a", "b", "c", "d"].map((text) => library.add({ postId: "1", text }, new Date())),
  );

  await library.work(async ({ text }) => void ran.push(text));

  await waitUntil("a job runs", () => ran.length > 0);
  await sleep(500);
  expect(ran).toHaveLength(1);
});
