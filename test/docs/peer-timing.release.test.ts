/** Runs what the manual says about schedules, expiring keys and long jobs on the real libraries. */
import { setTimeout as sleep } from "node:timers/promises";
import { expect, test } from "vitest";
import { z } from "zod";
import { createGate } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import {
  type Library,
  openBullMq,
  openGraphileWorker,
  openPgBoss,
  type SqlLibrary,
} from "./peers/libraries.js";
import { advice, openJobKeyRecipe, openPorted } from "./peers/ported.js";

/** How long a job gets to start before we conclude that it will not. No condition can show that. */
const SETTLE_MS = 2_500;

const add = (library: Library, text: string, options?: object) =>
  library.add({ postId: "1", text }, new Date(), options);

/** Holds every run open, and returns how many have started after at least `expected` did. */
async function countHeldRuns(
  library: Library,
  expected: number,
  workers: object[],
  meanwhile?: () => Promise<unknown>,
) {
  const gate = createGate();
  let started = 0;
  try {
    for (const options of workers) {
      await library.work(async () => {
        started += 1;
        await gate.opened;
      }, options);
    }
    if (meanwhile) await waitUntil("a run starts", () => started > 0).then(meanwhile);
    await waitUntil(`${expected} runs start`, () => started >= expected, { timeoutMs: 20_000 });
    await sleep(SETTLE_MS);
    return started;
  } finally {
    gate.open();
  }
}

/** Adds an hourly schedule that has missed five occurrences, the latest half an hour ago. */
async function missFiveRuns(library: SqlLibrary, options: object): Promise<SqlLibrary> {
  await library.schedule(`${(new Date().getUTCMinutes() + 30) % 60} * * * *`, options);
  await library.backdateSchedule("5 hours");
  return library;
}

test("the runs of a pg-boss schedule overlap only on different workers, as in its port", async () => {
  const slot = { queueConcurrency: { default: 1 } };
  const cases = [
    [await openPgBoss(), { precision: "second" }, [{}]],
    [await openPorted({}), {}, [slot]],
    [await openPgBoss(), { precision: "second" }, [{}, {}]],
    [await openPorted({}), {}, [slot, slot]],
  ] as const;

  const runs = cases.map(async ([library, options, workers]) => {
    await library.schedule("* * * * * *", options);
    return countHeldRuns(library, workers.length, [...workers]);
  });

  expect(await Promise.all(runs)).toEqual([1, 1, 2, 2]);
});

const FILL = { missed: "all", maxLate: { hours: 3 } };

test.for([
  {
    title: "graphile-worker",
    open: openGraphileWorker,
    theirs: {},
    ours: () => advice("graphile-worker", "missed cron runs"),
    runs: 0,
  },
  {
    title: "graphile-worker with fill",
    open: openGraphileWorker,
    theirs: { fill: "3h" },
    ours: () => FILL,
    runs: 3,
  },
  { title: "pg-boss", open: openPgBoss, theirs: {}, ours: () => ({ missed: "none" }), runs: 0 },
  {
    title: "pg-boss with missed: once",
    open: openPgBoss,
    theirs: { missed: "once" },
    ours: () => ({}),
    runs: 1,
  },
])(
  "$title and its port start $runs of five missed runs, together",
  async ({ open, theirs, ours, runs }) => {
    const peer = await missFiveRuns(await open(), theirs);
    const port = await missFiveRuns(await openPorted({}), ours());

    const started = [
      countHeldRuns(peer, runs, [{ concurrency: 4 }]),
      countHeldRuns(port, runs, [{}]),
    ];

    expect(await Promise.all(started)).toEqual([runs, runs]);
  },
);

test("the runs of a graphile-worker schedule do not overlap in one slot, as in its port", async () => {
  const peer = await missFiveRuns(await openGraphileWorker(), { fill: "3h" });
  const port = await missFiveRuns(await openPorted({}), FILL);

  const started = [countHeldRuns(peer, 1, [{}]), countHeldRuns(port, 1, [{ concurrency: 1 }])];

  expect(await Promise.all(started)).toEqual([1, 1]);
});

test("jobKey merges array payloads, but its port keeps only the last", async () => {
  const peer = await openGraphileWorker();
  const port = await openJobKeyRecipe({ payload: z.array(z.string()) });

  const payloads = [peer, port].map(async (library) => {
    const ran: unknown[] = [];
    // The recipe finds no `postId` in an array, so both arrays get the same key.
    for (const item of ["a", "b"]) await library.add([item] as never, new Date(), { jobKey: "1" });
    await library.work(async (payload) => void ran.push(payload));
    await waitUntil("the job runs", () => ran.length > 0);
    return ran;
  });

  expect(await Promise.all(payloads)).toEqual([[["a", "b"]], [["b"]]]);
});

test("BullMQ's deduplication ttl counts from the enqueue, but keepKey from the job's end", async () => {
  const ttl = 2_000;
  const peer = await openBullMq();
  const port = await openPorted({ idempotencyKey: () => "1", keepKey: { milliseconds: ttl } });
  const addToPeer = () => add(peer, "", { deduplication: { id: "1", ttl } });
  const addToPort = () => add(port, "");
  const untilAccepted = (library: Library, enqueue: () => Promise<unknown>) =>
    waitUntil("the key is free", () => enqueue().then(async () => (await library.count()) > 1), {
      timeoutMs: 20_000,
    });

  await addToPort();
  const enqueuedAt = Date.now();
  await addToPeer();
  await untilAccepted(peer, addToPeer); // No worker runs, so the first job is still waiting.
  expect(Date.now() - enqueuedAt).toBeGreaterThanOrEqual(ttl);
  await addToPort();
  expect(await port.count()).toBe(1);

  const startedAt = Date.now();
  await port.work(async () => {});
  await untilAccepted(port, addToPort);
  expect(Date.now() - startedAt).toBeGreaterThanOrEqual(ttl);
});

test("BullMQ and its port let a job outlast a lock or a short timeout", async () => {
  const short = { timeout: { milliseconds: 500 }, backoff: { seconds: 0 }, maxAttempts: 2 };
  const cases = [
    [await openBullMq(), { concurrency: 2, lockDuration: 1_000, stalledInterval: 250 }, 1],
    [await openPorted({ ...short, ...advice("BullMQ", "timeout") }), {}, 1],
    [await openPorted(short), {}, 2],
  ] as const;

  const runs = cases.map(async ([library, options, expected]) => {
    await add(library, "a");
    return countHeldRuns(library, expected, [options]);
  });

  expect(await Promise.all(runs)).toEqual([1, 1, 2]);
});

test.for([
  { age: "239 minutes", runs: 1 },
  { age: "241 minutes", runs: 2 },
])(
  "graphile-worker has started a job $runs times when it has run for $age",
  async ({ age, runs }) => {
    const peer = await openGraphileWorker();
    const port = await openPorted(advice("graphile-worker", "timeout"));
    const preset = { worker: { minResetLockedInterval: 100, maxResetLockedInterval: 200 } };
    await add(peer, "a");
    await add(port, "a");
    const backdate = () =>
      peer.fixture.rows(
        `update graphile_worker._private_jobs set locked_at = now() - interval '${age}'`,
      );

    const started = [
      countHeldRuns(peer, runs, [{ concurrency: 2, preset }], backdate),
      countHeldRuns(port, 1, [{}]),
    ];

    expect(await Promise.all(started)).toEqual([runs, 1]);
  },
);
