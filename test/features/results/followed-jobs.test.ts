import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { JobSubscriber } from "../../../src/features/results/job-poller.js";
import { createJobPoller } from "../../../src/features/results/job-poller.js";
import type {
  JobPollRequest,
  JobPollResult,
  JobSnapshot,
} from "../../../src/features/results/sql.js";

const queued: JobSnapshot = {
  name: "report",
  key: null,
  createdUs: 1,
  status: "queued",
  progress: null,
  result: null,
  error: null,
  thrown: null,
};
const done: JobSnapshot = { ...queued, status: "done" };

/** The fake job table, by id. Any other id is reported as missing. */
let rows: Map<number, JobSnapshot>;
let writers: JobPollResult["writers"];
let polls: (readonly JobPollRequest[])[];
/** Errors that the next polls throw, one per poll. */
let errors: Error[];
let retries: number;
let addFollower: ReturnType<typeof createJobPoller>;

beforeEach(() => {
  vi.useFakeTimers();
  rows = new Map();
  writers = [];
  polls = [];
  errors = [];
  retries = 0;
  addFollower = createJobPoller({
    isShared: true,
    async poll(requests) {
      polls.push(requests);
      const error = errors.shift();
      if (error !== undefined) throw error;
      const found = requests.map(({ id }) => [id, rows.get(id) ?? "missing"] as const);
      return { found: new Map(found), writers };
    },
    onError: () => {
      retries += 1;
    },
  });
});
afterEach(() => {
  const timers = vi.getTimerCount();
  vi.useRealTimers();
  if (timers > 0) throw new Error(`${timers} timers leaked after the last wait ended.`);
});

const follow = (id: number) => {
  const received: (JobSnapshot["status"] | "missing" | Error)[] = [];
  const follower: JobSubscriber = {
    id,
    name: "report",
    key: null,
    includeUnfinished: false,
    onUpdate: (job) => received.push(job === "missing" ? job : job.status),
    onError: (error) => received.push(error as Error),
  };
  return { received, stop: addFollower(follower) };
};
const advanceTime = (ms: number) => vi.advanceTimersByTimeAsync(ms);

test("1,000 awaited jobs share one status query, which slows from 20 times a second to once a second", async () => {
  const ids = Array.from({ length: 1_000 }, (_, at) => at + 1);
  for (const id of ids) rows.set(id, queued);
  const followed = ids.map((id) => follow(id));
  await advanceTime(1_000);
  expect(polls.length).toBeGreaterThan(15);
  expect(polls.length).toBeLessThanOrEqual(20);
  expect(polls.every((requests) => requests.length === ids.length)).toBe(true);
  await advanceTime(60_000);
  polls = [];
  await advanceTime(10_000);
  expect(polls.length).toBeLessThanOrEqual(10);
  for (const id of ids) rows.set(id, done);
  await advanceTime(1_000);
  expect(followed.every(({ received }) => received.at(-1) === "done")).toBe(true);
  polls = [];
  await advanceTime(60_000);
  expect(polls).toEqual([]);
});

test("a steady stream of newly awaited jobs causes at most 20 status queries per second", async () => {
  for (let id = 1; id <= 100; id += 1) {
    rows.set(id, queued);
    follow(id);
    await advanceTime(10);
  }
  expect(polls.length).toBeLessThanOrEqual(20);
  for (const id of rows.keys()) rows.set(id, done);
  await advanceTime(110);
  expect(vi.getTimerCount()).toBe(0);
});

test("splits the status query for watched jobs into batches of at most 10,000", async () => {
  const followed = Array.from({ length: 25_000 }, (_, at) => {
    rows.set(at + 1, done);
    return follow(at + 1);
  });
  await advanceTime(200);
  expect(polls.map((requests) => requests.length)).toEqual([10_000, 10_000, 5_000]);
  expect(followed.every(({ received }) => received.length === 1)).toBe(true);
});

test("retries the poll after a connection error", async () => {
  rows.set(1, done);
  errors = [
    new Error("Connection terminated unexpectedly"),
    Object.assign(new Error("terminating connection"), { code: "57P01" }),
  ];
  const { received } = follow(1);
  await advanceTime(1_000);
  expect(received).toEqual(["done"]);
  expect(retries).toBe(2);
});

test.each([
  ["the role lacks a permission", Object.assign(new Error("denied"), { code: "42501" })],
  ["the pool was ended", new Error("Cannot use a pool after calling end on the pool")],
])("waitForJob rejects instead of retrying after a permanent error (%s)", async (_, error) => {
  errors = [error];
  const { received } = follow(1);
  await advanceTime(0);
  expect(received).toEqual([error]);
});

test("reports a previously seen job as deleted as soon as its row is missing", async () => {
  rows.set(1, queued);
  const { received } = follow(1);
  await advanceTime(0);
  rows.clear();
  writers = ["3/17"];
  await advanceTime(60);
  expect(received).toEqual(["queued", "missing"]);
});

test("reports a never-seen job as deleted only after every transaction that could insert it has ended", async () => {
  writers = ["3/17", "4/2"];
  const { received } = follow(1);
  await advanceTime(500);
  writers = ["4/2", "5/1"];
  await advanceTime(500);
  expect(received).toEqual([]);
  // A transaction that began after the wait cannot have enqueued the job.
  writers = ["5/1"];
  await advanceTime(200);
  expect(received).toEqual(["missing"]);
});

test("an awaited job with no row is not reported as deleted if a prepared transaction might contain it", async () => {
  writers = ["3/17"];
  const { received, stop } = follow(1);
  await advanceTime(500);
  writers = ["prepared"];
  await advanceTime(5_000);
  expect(received).toEqual([]);
  stop();
  await advanceTime(0);
});

test("does not treat a row missing on a replica as deleted", async () => {
  rows.set(1, queued);
  const { received, stop } = follow(1);
  await advanceTime(0);
  rows.clear();
  writers = null;
  await advanceTime(5_000);
  expect(received).toEqual(["queued"]);
  stop();
  await advanceTime(0);
});

test.for([
  { status: "running", min: 110, max: 130 },
  { status: "queued", min: 18, max: 22 },
] as const)(
  "after two idle minutes, output is polled $min to $max times in 10 seconds for a $status job",
  async ({ status, min, max }) => {
    rows.set(1, { ...queued, status });
    const reader = {
      id: 1,
      name: null,
      key: undefined,
      includeUnfinished: true,
      position: "start",
    };
    const stop = addFollower({ ...reader, onUpdate: () => undefined, onError: () => undefined });
    await advanceTime(120_000);
    polls = [];
    await advanceTime(10_000);
    expect(polls.length).toBeGreaterThanOrEqual(min);
    expect(polls.length).toBeLessThanOrEqual(max);
    stop();
    await advanceTime(0);
  },
);
