import { expect, test } from "vitest";
import {
  explainJob,
  type JobEvidence,
  toJobReason,
} from "../../../src/admin/explain/explain-job.js";
import { formatDuration, formatTime } from "../../../src/feature-admin/format.js";
import type { StoredStep } from "../../../src/features/steps/admin.js";
import type { StoredJob } from "../../../src/row/read.js";

const now = new Date("2026-11-01T12:00:00Z");
const secondsFromNow = (seconds: number): Date => new Date(Number(now) + seconds * 1_000);

/** Explains a job that, unless overridden, is due and next in its queue. */
const getReasons = (
  job: Partial<StoredJob>,
  circumstances: Partial<JobEvidence> = {},
): string[] => {
  const waiting: StoredJob = {
    id: 7,
    name: "report",
    queue: "default",
    status: "queued",
    priority: 5,
    attempts: 0,
    maxAttempts: 3,
    expiredLeases: 0,
    idempotencyKey: null,
    orderingKey: null,
    tags: {},
    isBlocked: false,
    waitsFor: null,
    createdAt: secondsFromNow(-60),
    availableAt: secondsFromNow(-60),
    startedAt: null,
    finishedAt: null,
    lockedBy: null,
    leaseUntil: null,
    cancelRequestedAt: null,
    lastError: null,
    progress: null,
  };
  const waits = { steps: [], parent: null };
  const noObstacles = {
    pausedAt: null,
    namePausedAt: null,
    head: null,
    blockingJobId: null,
    errorStep: null,
    startBy: null,
    finishBy: null,
    limit: null,
    key: null,
    unreadable: null,
  };
  const defaults = { ...noObstacles, workers: [{ queues: ["default"], names: ["report"] }], waits };
  const input = { now, ahead: 0, ...defaults, ...circumstances, job: { ...waiting, ...job } };
  return explainJob(input)
    .map((each) => toJobReason(each, now))
    .map(({ reason, text }) => `${reason}: ${text}`);
};

const full = { limitKey: null, running: { max: 5, used: 5, usedLately: 5 } };
const held = { limitKey: null, throttledUntil: secondsFromNow(9) };
/** A queue with a rate limit of 100 starts a minute. */
const rated = (used: number, usedLately: number, waiting?: number) => ({
  limitKey: null,
  waiting,
  starts: {
    max: 100,
    perMs: 60_000,
    used,
    usedLately,
    nextStartAt: used < 100 ? null : secondsFromNow(30),
  },
});
const runningJob = { status: "running", attempts: 1, lockedBy: "host:1:a" } as const;

/** The due time of a job that waits without a timeout (`infinity` in PostgreSQL). */
const NEVER = new Date(8.64e15);
const step: StoredStep = {
  kind: "message",
  name: "step",
  startedAt: secondsFromNow(-9),
  dueAt: null,
  endedAt: null,
  hasFailed: false,
  message: null,
  key: null,
  valueBytes: 0,
  children: null,
};
const messageStep: StoredStep = { ...step, message: "approved", key: "ada" };
const childJobsStep = (count: number, open: number): StoredStep => {
  const first = Array.from({ length: open }, (_, nth) => ({
    id: nth + 1,
    status: "queued" as const,
  }));
  return { ...step, kind: "jobs", children: { name: "page", count, open, first } };
};
const waiting = (...steps: StoredStep[]) => ({ steps, parent: null });

test.each<[Partial<StoredJob>, Partial<JobEvidence>, string[]]>([
  [{}, {}, ["due: .* it is next for its queue"]],
  [{}, { ahead: 23_564 }, ["due: .* ahead of it for its queue: 23,564.$"]],
  [{}, { ahead: 100_000 }, ["due: .* ahead of it for its queue: at least 100,000.$"]],
  [
    {},
    { ahead: 3, limit: { ...held, ...full } },
    [
      "held: .* is throttled until [^.]*.$",
      "limited: .* running. Due jobs ahead of it for its queue: 3.$",
    ],
  ],
  [
    { availableAt: secondsFromNow(5) },
    { ahead: 3, limit: held },
    ["scheduled: ", "held: .* is throttled until [^.]*.$"],
  ],
  [{ isBlocked: true }, { ahead: 3, limit: full }, ["blocked: ", "limited: .* running.$"]],
  [
    { availableAt: secondsFromNow(600) },
    {},
    ["scheduled: Waiting for its scheduled time: .*in 10 min"],
  ],
  [{ availableAt: secondsFromNow(5), attempts: 1 }, {}, ["scheduled: Waiting for attempt 2 of 3"]],
  [
    { isBlocked: true },
    { head: { id: 3, status: "running" }, pausedAt: secondsFromNow(-9) },
    ["blocked: Waiting for job 3, .* and is running", 'paused: Queue "default"'],
  ],
  [{ isBlocked: true }, {}, ["blocked: .* A worker is about to unblock it"]],
  [{}, { workers: [] }, ['unserved: .* serves "report" in queue "default"']],
  [{}, { limit: full }, ['limited: Queue "default" has reached its limit: 5 of 5 jobs running.']],
  [{}, { limit: rated(100, 100) }, ["limited: .* 100 starts per 1 min. The next job .* .in 30 s."]],
  [{}, { limit: rated(99, 100, 1) }, ["due: "]],
  [{}, { limit: rated(99, 100, 2) }, ["limited: .* has reached its limit: 100 starts per 1 min.$"]],
  [{}, { limit: rated(50, 50, 51) }, ["limited: .* is near its limit: 100 starts per 1 min.$"]],
  [{}, { limit: rated(49, 49, 1_000) }, ["due: "]],
  [{}, { limit: { ...full, running: { max: 5, used: 4, usedLately: 4 } } }, ["due: "]],
  [
    {},
    { limit: { ...full, running: { max: 5, used: 4, usedLately: 5 } } },
    ["limited: .* 5 at once.$"],
  ],
  [
    {},
    { unreadable: { since: secondsFromNow(-7_200), workers: 3 } },
    [
      "unreadable: Its payload .* .3 since .*2 h ago.* will fail after 2026-11-02 10:00:00 UTC .in 22 h.",
    ],
  ],
  [{ availableAt: secondsFromNow(600) }, { limit: full }, ["scheduled: "]],
  [
    { availableAt: secondsFromNow(60) },
    {
      waits: waiting(
        { ...step, kind: "sleep", name: "trial", dueAt: secondsFromNow(60) },
        messageStep,
      ),
    },
    ['waits: Sleeping in step "trial" until .*', 'waits: .* message "approved" with key "ada".$'],
  ],
  [{ availableAt: NEVER }, { waits: waiting(messageStep) }, ["waits: .* message "]],
  [
    { availableAt: secondsFromNow(5), attempts: 1 },
    { waits: waiting(messageStep) },
    ["scheduled: "],
  ],
  [{ availableAt: secondsFromNow(-5) }, { waits: waiting(messageStep) }, ["due: "]],
  [
    { availableAt: NEVER },
    { waits: waiting(childJobsStep(200, 7), childJobsStep(1, 1), childJobsStep(2, 0)) },
    [
      'waits: Waiting for 7 of 200 jobs "page": 1, 2, 3, 4, 5 and others.',
      'waits: Waiting for job 1 .*"page".*.',
      'waits: Waiting for jobs "page", which have finished. A worker is about to resume it.',
    ],
  ],
  [
    {},
    {
      waits: {
        steps: [],
        parent: { id: 3, name: "onboard", status: "cancelled", isWaiting: true },
      },
    },
    ["due: ", "awaited: Job 3 .* enqueued it and is now cancelled."],
  ],
  [
    { ...runningJob, leaseUntil: secondsFromNow(9) },
    {},
    ["running: Worker host:1:a has claimed it"],
  ],
  [
    { ...runningJob, leaseUntil: secondsFromNow(9), cancelRequestedAt: secondsFromNow(-1) },
    {},
    ["running: ", "cancelling: "],
  ],
  [
    { ...runningJob, leaseUntil: secondsFromNow(-9), expiredLeases: 2 },
    {},
    [
      "lost: Worker host:1:a stopped renewing the lease",
      "suspect: Its lease has expired 2 times",
      "due: ",
    ],
  ],
  [{ status: "done", finishedAt: secondsFromNow(-9) }, {}, ["done: Completed"]],
  [{ status: "cancelled", finishedAt: secondsFromNow(-9) }, {}, ["cancelled: "]],
  [
    { status: "failed", attempts: 3, finishedAt: secondsFromNow(-9) },
    {},
    ["failed: .* 3 of 3 was the last"],
  ],
  [
    { status: "failed", attempts: 1, finishedAt: secondsFromNow(-9) },
    {},
    ["failed: .* failed permanently"],
  ],
])(
  "explainJob lists every applicable reason for job %o in circumstances %o",
  (job, circumstances, expected) => {
    const reasons = getReasons(job, circumstances);
    expect(reasons).toEqual(expected.map((text) => expect.stringMatching(new RegExp(`^${text}`))));
  },
);

test("formats a duration in the largest unit that gives a value of at least 2", () => {
  const lengths = [0, 119_000, 120_000, 7_140_000, 7_200_000, 169_200_000, 172_800_000];
  expect(lengths.map(formatDuration)).toEqual([
    "0 s",
    "119 s",
    "2 min",
    "119 min",
    "2 h",
    "47 h",
    "2 days",
  ]);
  expect(formatDuration(8.64e15)).toBe("forever");
});

test("formats a timestamp as UTC plus relative time, and handles infinite and invalid dates", () => {
  expect(formatTime(secondsFromNow(-30), now)).toBe("2026-11-01 11:59:30 UTC (30 s ago)");
  expect(formatTime(new Date(8.64e15), now)).toBe("infinity");
  expect(formatTime(new Date("yesterday"), now)).toBe("an unknown time");
});
