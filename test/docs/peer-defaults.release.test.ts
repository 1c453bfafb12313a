/** Runs each library with its defaults, beside a job with the settings that the manual advises. */
import { setTimeout as sleep } from "node:timers/promises";
import { describe, expect, test } from "vitest";
import { waitUntil } from "../support/wait-until.js";
import { type Library, openBullMq, openGraphileWorker, openPgBoss } from "./peers/libraries.js";
import { advice, openPorted } from "./peers/ported.js";

const add = (library: Library, postId: string, options?: object) =>
  library.add({ postId, text: "" }, new Date(), options);

/** Lets one job throw until it has run `expected` times. Returns its runs, and its delays in seconds. */
async function exhaust(library: Library, expected: number) {
  const delays: number[] = [];
  let runs = 0;
  await add(library, "1");
  await library.work(async () => {
    runs += 1;
    throw new Error("The site is down.");
  });
  // Goes on for a while after the last expected run, to notice an extra one.
  for (let quietPolls = 0; quietPolls < (runs < expected ? 400 : 30); quietPolls += 1) {
    const delay = await library.skipBackoff();
    if (delay !== undefined) delays.push(delay);
    await sleep(50);
  }
  return { runs, delays };
}

/** Runs three slow jobs, or a schedule's first three, and returns how many ran at once. */
async function peakOf(library: Library, start: () => Promise<unknown>, options?: object) {
  let [started, running, peak] = [0, 0, 0];
  await start();
  await library.work(async () => {
    started += 1;
    running += 1;
    peak = Math.max(peak, running);
    await sleep(1_300);
    running -= 1;
  }, options);
  await waitUntil("three jobs start", () => started >= 3);
  await sleep(1_400);
  return peak;
}

const addThree = (library: Library, options?: object) => async () => {
  for (const id of ["1", "2", "3"]) await add(library, id, options);
};

describe.for([
  { name: "BullMQ", open: openBullMq, attemptsRow: "a crash", runs: 1, kept: 1 },
  { name: "pg-boss", open: openPgBoss, attemptsRow: "attempts", runs: 3, kept: 1 },
  { name: "graphile-worker", open: openGraphileWorker, attemptsRow: "attempts", runs: 25, kept: 0 },
])("$name and its port", ({ name, open, attemptsRow, runs, kept }) => {
  const openBoth = async (options: object) => [await open(), await openPorted(options)] as const;

  test("retry as often and as late, and keep the failed job", async () => {
    const rows = [attemptsRow, "backoff", "retention"].map((row) => advice(name, row));
    const [peer, port] = await openBoth(Object.assign({}, ...rows));

    const [theirs, ours] = await Promise.all([exhaust(peer, runs), exhaust(port, runs)]);

    expect([theirs.runs, ours.runs]).toEqual([runs, runs]);
    expect(ours.delays).toHaveLength(theirs.delays.length);
    for (const [index, delay] of theirs.delays.entries()) {
      // Our jitter shortens a delay by up to a quarter, and reading it takes a moment.
      expect(ours.delays[index]).toBeGreaterThan(delay * 0.7 - 1.5);
      expect(ours.delays[index]).toBeLessThan(delay + 1.5);
    }
    expect([await peer.count(), await port.count()]).toEqual([1, 1]);
  });

  test(`keep ${kept} of one job that succeeded`, async () => {
    for (const library of await openBoth(advice(name, "retention"))) {
      let hasRun = false;
      await add(library, "1");
      await library.work(async () => {
        hasRun = true;
      });
      await waitUntil("the job runs", () => hasRun);
      await sleep(500);
      await expect.poll(() => library.count(), { timeout: 30_000 }).toBe(kept);
    }
  });

  test("run one job at a time", async () => {
    const [peer, port] = await openBoth({});
    const slots =
      name === "graphile-worker" ? { concurrency: 1 } : { queueConcurrency: { default: 1 } };

    const peaks = [peakOf(peer, addThree(peer)), peakOf(port, addThree(port), slots)];

    expect(await Promise.all(peaks)).toEqual([1, 1]);
  });
});

test.for([
  { name: "BullMQ", open: openBullMq },
  { name: "pg-boss", open: openPgBoss },
])("$name accepts a payload that needs maxPayloadBytes here", async ({ open }) => {
  const post = { postId: "1", text: "x".repeat(2 ** 21) };
  const [peer, port] = [await open(), await openPorted({})];

  await peer.add(post, new Date());

  expect(await peer.count()).toBe(1);
  await expect(port.add(post, new Date())).rejects.toThrow("maxPayloadBytes");
});

test("pg-boss's retryBackoff and its port wait one to two times a doubling retryDelay", async () => {
  const peer = await openPgBoss({ retryLimit: 3, retryDelay: 10, retryBackoff: true });
  const port = await openPorted({ maxAttempts: 4, ...advice("pg-boss", "retryBackoff") });

  for (const { delays } of await Promise.all([exhaust(peer, 4), exhaust(port, 4)])) {
    expect(delays).toHaveLength(3);
    for (const [index, delay] of delays.entries()) {
      expect(delay).toBeGreaterThan(10 * 2 ** index - 1.5);
      expect(delay).toBeLessThanOrEqual(20 * 2 ** index);
    }
  }
});

test("a handler that ignores its timeout overlaps its retry only if a slot is free", async () => {
  const settings = { timeout: { seconds: 1 }, ...advice("pg-boss", "backoff") };
  const cases = [
    [await openPgBoss({ expireInSeconds: 1 }), {}],
    [await openPorted(settings), { queueConcurrency: { default: 1 } }],
    [await openPgBoss({ expireInSeconds: 1 }), { localConcurrency: 10 }],
    [await openPorted(settings), {}],
  ] as const;

  const orders = cases.map(async ([library, slots]) => {
    const order: string[] = [];
    await add(library, "1");
    await library.work(async () => {
      if (order.push("start") > 1) return;
      await sleep(4_000);
      order.push("end");
    }, slots);
    await waitUntil("the job is retried and its first attempt ends", () => order.length === 3);
    return order.join(" ");
  });

  const [inTurn, overlapping] = ["start end start", "start start end"];
  expect(await Promise.all(orders)).toEqual([inTurn, inTurn, overlapping, overlapping]);
});

test("graphile-worker's named queue goes on during a backoff, but an ordering key waits", async () => {
  const peer = await openGraphileWorker();
  const port = await openPorted({ backoff: { hours: 1 }, orderingKey: () => "posts" });
  await addThree(peer, { queueName: "posts" })();
  await addThree(port)();

  const runs = [peer, port].map(async (library) => {
    const ran = new Set<string>();
    await library.work(async ({ postId }) => {
      ran.add(postId);
      if (postId === "1") throw new Error("The site is down.");
    });
    await waitUntil("the first job runs", () => ran.size > 0);
    await sleep(1_500);
    return [...ran];
  });

  expect(await Promise.all(runs)).toEqual([["1", "2", "3"], ["1"]]);
});

test("the runs of a schedule overlap on one worker only here, and only in shared slots", async () => {
  const everySecond = (library: Library, options?: object) =>
    peakOf(library, () => library.schedule("* * * * * *"), options);
  const [peer, port, naive] = [await openBullMq(), await openPorted({}), await openPorted({})];

  const [theirs, ported, shared] = await Promise.all([
    everySecond(peer),
    everySecond(port, { queueConcurrency: { default: 1 } }),
    everySecond(naive),
  ]);

  expect([theirs, ported]).toEqual([1, 1]);
  expect(shared).toBeGreaterThan(1);
});
