/** Enqueues a key again in each state of its job, on a real library and on our recipe for it. */
import { setTimeout as sleep } from "node:timers/promises";
import { expect, test } from "vitest";
import { createGate } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import {
  type Library,
  openBullMq,
  openGraphileWorker,
  openPgBoss,
  type Post,
  type SqlLibrary,
} from "./peers/libraries.js";
import {
  advice,
  openJobKeyRecipe,
  openPeriodRecipe,
  openPorted,
  openSingletonRecipe,
  statelyOptions,
} from "./peers/ported.js";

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
const keepKey = (row: string, options?: object) => () =>
  openPorted({
    ...slowRetry,
    ...options,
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
    differences: { ...LATEST_PAYLOAD, dueThenLater: "a", delayedThenLater: "", retrying: "a" },
  },
  {
    title: "pg-boss's stately policy, with cancelsRunning",
    peer: pgBoss("stately"),
    port: () => openPorted({ ...slowRetry, ...statelyOptions({ cancelsRunning: true }) }),
    theirs: STATELY,
    differences: { ...LATEST_PAYLOAD, dueThenLater: "", delayedThenLater: "" },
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
  {
    title: "BullMQ's jobId without removeOnComplete",
    peer: bullMq((jobId) => ({ jobId: `post-${jobId}` })),
    port: keepKey("without `removeOnComplete`", { comparePayloads: false }),
    theirs: { ...FIRST_WINS, failed: "a", done: "a" },
    differences: {},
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

test("the port of jobId throws for a different payload without comparePayloads", async () => {
  const port = await keepKey("without `removeOnComplete`")();
  await port.add({ postId: "1", text: "a" }, new Date());

  await expect(port.add({ postId: "1", text: "b" }, new Date())).rejects.toMatchObject({
    code: "IDEMPOTENCY_CONFLICT",
  });
});

/** Holds every "a" open and then lets it throw. Returns the runs before and after that. */
async function runSingletons(
  library: Library,
  jobOptions: (key: string) => object,
  workerOptions: object,
) {
  const gate = createGate();
  const runs: string[] = [];
  for (const [postId, text] of [
    ["1", "a"],
    ["2", "a"],
    ["1", "b"],
    ["1", "c"],
  ] as const) {
    await library.add({ postId, text }, new Date(), jobOptions(postId));
  }
  try {
    await library.work(async ({ postId, text }) => {
      runs.push(postId + text);
      await gate.opened;
      if (text === "a") throw new Error("The site is down.");
    }, workerOptions);
    await waitUntil("a job of each key starts", () => runs.length >= 2);
    await sleep(SETTLE_MS);
    const held = runs.splice(0).toSorted();
    gate.open();
    await waitUntil("the waiting jobs run", () => runs.length >= 2);
    return { held, duringBackoff: runs.toSorted() };
  } finally {
    gate.open();
  }
}

test("pg-boss's singleton policy and its port run one job for each key, and go on during a backoff", async () => {
  const peer = await openPgBoss({ policy: "singleton", retryDelay: 3_600 });
  const port = await openSingletonRecipe(slowRetry);

  const results = await Promise.all([
    runSingletons(peer, (singletonKey) => ({ singletonKey }), { localConcurrency: 4 }),
    runSingletons(port, () => ({}), {}),
  ]);

  const expected = { held: ["1a", "2a"], duringBackoff: ["1b", "1c"] };
  expect(results).toEqual([expected, expected]);
});

/** Sends in a transaction, whose `now()` is the time that pg-boss sees. */
async function sendOncePerSecond(peer: SqlLibrary, post: Post) {
  const client = await peer.fixture.pool.connect();
  try {
    await client.query("begin");
    const { rows } = await client.query("select extract(epoch from now())::float8 as seconds");
    const db = { executeSql: (text: string, values: unknown[]) => client.query(text, values) };
    const options = { db, singletonKey: post.postId, singletonSeconds: 1 };
    const id = await peer.add(post, new Date(), options);
    await client.query("commit");
    return { seconds: Number(rows[0].seconds), created: id !== null };
  } finally {
    client.release();
  }
}

test("pg-boss's singletonSeconds and its port accept the same jobs", async () => {
  const [peer, addToPort] = [await openPgBoss(), await openPeriodRecipe()];
  const theirs: boolean[] = [];
  const ours: boolean[] = [];

  await waitUntil("each key has had jobs in three periods, and some were dropped", async () => {
    for (const postId of ["1", "2"]) {
      const post = { postId, text: String(theirs.length) };
      const { seconds, created } = await sendOncePerSecond(peer, post);
      theirs.push(created);
      // The example's period is a minute, so its clock runs 60 times as fast.
      ours.push((await addToPort(post, seconds * 60_000)).created);
    }
    return theirs.filter(Boolean).length >= 6 && theirs.includes(false);
  });

  expect(ours).toEqual(theirs);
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
