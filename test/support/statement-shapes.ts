/**
 * The statement variants ("shapes") whose SQL test/source/statements.test.ts checks. Covers
 * each option of a statement once, not every combination.
 */

import { LIMIT_KEY_SCAN, TENANT_SCANS } from "../../src/admin/delete/erase-sql.js";
import {
  BLOCKED_JOBS_SCAN,
  listJobs,
  restrictToQueue,
  UNBLOCKED_JOBS_SCAN,
} from "../../src/admin/jobs/list-jobs-sql.js";
import type { Executor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { claimJobs } from "../../src/engine/claim/loop.js";
import { expiredJobs, pruneDependentRows } from "../../src/engine/prune/sql.js";
import { createOutcomeWriter, type SettleItem } from "../../src/engine/settle/sql.js";
import { insertInDriverBatch } from "../../src/enqueue/in-driver-batch.js";
import { insertJobs } from "../../src/enqueue/insert-many.js";
import { insertOrFind } from "../../src/enqueue/insert-one.js";
import { backlogInsertGuard } from "../../src/features/backlog/sql.js";
import { PER_KEY_CLAIM } from "../../src/features/limits/per-key/claim-sql.js";
import { messageInsertGuard } from "../../src/features/messages/sql.js";
import { CHILDREN_TO_PRUNE } from "../../src/features/steps/sql/children.js";
import { idempotencyIndex, ORDERING_INDEXES } from "../../src/operator/search/sql.js";
import type { NewJob } from "../../src/row/insert.js";
import { FEATURE_SQL } from "../../src/worker/feature-sql.js";
import { claimRequest } from "./claims.js";
import { WORKER_STATEMENTS } from "./worker-statements.js";

const BOOLEANS = [false, true];
const PAGES = [
  { ...UNBLOCKED_JOBS_SCAN, isFirst: true },
  { ...restrictToQueue(BLOCKED_JOBS_SCAN), isFirst: false },
];
const ALL_ENTRIES = { id: null, names: null, key: null, tags: null, beforeMs: null, after: null };

/** The variants of each statement, keyed by the name of the constant that defines it. */
export const STATEMENT_SHAPES: Readonly<Record<string, readonly unknown[]>> = {
  COMPLETE_BATCH: BOOLEANS,
  READ_DELETED_OUTCOMES: ["both"],
  WRITE_OUTPUT: BOOLEANS,
  READ_RECENT_RUNS: BOOLEANS,
  HAS_LATER_DEBOUNCED_JOB: BOOLEANS,
  END_WAITS: BOOLEANS,
  ENQUEUE_CHILDREN: [[], ["perKey", "limited", "far", "expiring", "context", "traced"]],
  ERASE_TENANT_JOBS: BOOLEANS.map((dryRun) => ({ dryRun, hasOutput: !dryRun })),
  ERASE_TENANT_ROWS: TENANT_SCANS.filter(({ jobId }) => jobId === undefined),
  FIND_TENANT_ROWS: [...TENANT_SCANS, LIMIT_KEY_SCAN],
  MEASURE_TENANT_BATCH: [
    ["jobs", "processedKeys", "steps", "output"],
    ["messages"],
    ["userSchedules"],
  ],
  READ_PRUNED_OWNERS: BOOLEANS,
  FIND_IDS_BY_KEY: ["idempotency", "ordering"],
  FIND_UNREFERENCED_JOBS: ["not exists (select from pg_class)"],
  GUARD: BOOLEANS.flatMap((recordsKey) =>
    BOOLEANS.map((hasResultOrProgress) => ({ recordsKey, hasResultOrProgress })),
  ),
  READ_EVIDENCE: BOOLEANS.map((hasSteps) => ({ hasSteps })),
  COUNT_MATCHING_JOBS: [{ scans: [UNBLOCKED_JOBS_SCAN], isSearch: true }],
  COUNT_STATES: [
    ...BOOLEANS.map((tags) => ({ tags, names: 1, queue: true, limitKey: false })),
    { tags: false, names: 2, queue: true, limitKey: false },
  ],
  LIST_FAILED_JOBS: BOOLEANS,
  LIST_JOB_IDS: BOOLEANS.map((isSearch) => ({
    scans: [UNBLOCKED_JOBS_SCAN, BLOCKED_JOBS_SCAN].map(restrictToQueue),
    isSearch,
  })),
  LIST_FAILURES: BOOLEANS.map((isOn) => ({ hasRange: isOn, withTenants: isOn })),
  FIND_TAGGED_JOBS: BOOLEANS,
  FIND_TAGGED_IDS: BOOLEANS,
  COUNT_TAGGED_JOBS: BOOLEANS,
  LIST_JOBS: PAGES,
  LIST_NAMED_JOBS: BOOLEANS,
  LIST_READY_WAITS: BOOLEANS,
  SEARCH_KEYS: [idempotencyIndex("processedKeys"), ORDERING_INDEXES[0]],
  LEASE_LATE_JOBS: ["start_by", "finish_by"],
  FILTER_JOBS: BOOLEANS,
  SCAN_JOBS: BOOLEANS,
  FIND_LATEST_RUNS: ["schedules", "userSchedules"],
  FIND_RECORDS_BY_ID: ["processedKeys", "journal"],
  LOOK_AT_JOBS: BOOLEANS.map((reads) => ({
    journal: reads,
    createdAt: reads,
    errors: reads,
    deletions: reads,
    output: reads,
    owner: reads ? "read" : "check",
  })),
  FIND_CUSTOM_CLAIM_ORPHANS: [PER_KEY_CLAIM],
  READ_FAMILIES: [[], ["journal"], ["processedKeys"], ["journal", "processedKeys"]],
  READ_JOURNAL: [
    ALL_ENTRIES,
    { id: 1, names: ["a"], key: "a", tags: null, beforeMs: 0, after: "0_0" },
    { ...ALL_ENTRIES, names: ["a"], tags: "{}" },
  ],
  READ_PAYLOADS: PAGES,
  REQUEUE_CORRECTED_JOB: BOOLEANS,
  REQUEUE_JOBS: BOOLEANS,
  SEARCH_HEADS: BOOLEANS,
  SEND_MESSAGE: BOOLEANS.flatMap((hasTenant) =>
    BOOLEANS.map((isKeyed) => ({ isKeyed, hasTenant })),
  ),
  UNBLOCK_HEADS: BOOLEANS,
  WRITE_STEPS: BOOLEANS.flatMap((hasTenant) =>
    BOOLEANS.map((hasOpenWaits) => ({ hasOpenWaits, hasTenant })),
  ),
};

type Call = (executor: Executor) => Promise<unknown>;

const tables = tableNames();

export const PLAIN_JOB: NewJob = {
  name: "note",
  queue: "default",
  priority: 5,
  maxAttempts: 1,
  runAt: null,
  delayMs: 0,
  idempotencyKey: null,
  orderingKey: null,
  holdsKey: null,
  sequenceNumber: null,
  isPerKey: false,
  limitKey: null,
  maxDelayMs: null,
  cancelsRunning: null,
  keepKeyMs: null,
  matchesAnyInput: false,
  startWithinMs: null,
  finishWithinMs: null,
  tags: null,
  payload: "{}",
  input: null,
  context: null,
  traceContext: null,
};
const KEYED_JOB: NewJob = { ...PLAIN_JOB, idempotencyKey: "a" };
const DEBOUNCED_JOB: NewJob = { ...PLAIN_JOB, orderingKey: "a", maxDelayMs: 1 };
const OPTIONAL_COLUMNS = {
  isPerKey: true,
  limitKey: "a",
  runAt: "2300-01-01T00:00:00.000Z",
  tags: "{}",
  traceContext: "{}",
};
const JOBS: readonly NewJob[] = [
  PLAIN_JOB,
  KEYED_JOB,
  { ...PLAIN_JOB, orderingKey: "a" },
  { ...PLAIN_JOB, orderingKey: "a", holdsKey: true },
  { ...PLAIN_JOB, ...OPTIONAL_COLUMNS },
  { ...PLAIN_JOB, startWithinMs: 1, finishWithinMs: 1 },
  { ...KEYED_JOB, keepKeyMs: 0 },
  { ...KEYED_JOB, matchesAnyInput: true },
  DEBOUNCED_JOB,
  { ...DEBOUNCED_JOB, cancelsRunning: true },
  { ...DEBOUNCED_JOB, ...OPTIONAL_COLUMNS },
];

const INSERTS: readonly Call[] = [
  ...JOBS.flatMap((job): Call[] => [
    (executor) => insertOrFind(executor, tables, job, undefined),
    (executor) => insertJobs(executor, tables, [job]),
  ]),
  (executor) =>
    insertOrFind(executor, tables, PLAIN_JOB, {
      wakeModeFor: () => "quiet",
      recordNoIdleWorker() {},
    }),
  (executor) => insertJobs(executor, tables, [{ ...PLAIN_JOB, parentId: 1 }]),
  ...[PLAIN_JOB, KEYED_JOB, DEBOUNCED_JOB].map(
    (job): Call =>
      (executor) =>
        executor.run(insertInDriverBatch(tables, job)),
  ),
  ...[undefined, 1].map((maxBytes): Call => {
    const check = { queue: "default", maxJobs: 1, maxBytes, rejects: true, cached: undefined };
    return (executor) =>
      insertJobs(executor, tables, [PLAIN_JOB], [backlogInsertGuard([check], () => {})]);
  }),
  (executor) => executor.run(insertInDriverBatch(tables, { ...KEYED_JOB, keepKeyMs: 0 })),
  (executor) => insertJobs(executor, tables, [KEYED_JOB, DEBOUNCED_JOB]),
  ...[PLAIN_JOB, DEBOUNCED_JOB].map(
    (other): Call =>
      (executor) =>
        insertJobs(executor, tables, [{ ...KEYED_JOB, keepKeyMs: 0 }, other]),
  ),
  ...[{}, { messageIdempotencyKey: "a", messageInput: "1" }].flatMap((once) =>
    [false, true].map((commitsAtOnce): Call => {
      const message = { message: "a", messageKey: "a", messageValue: "1", ...once };
      const gate = messageInsertGuard(message, commitsAtOnce, () => {});
      return (executor) =>
        insertJobs(executor, tables, [{ ...PLAIN_JOB, isSubscriber: true }], [gate]);
    }),
  ),
];

const SETTLE_ITEMS: readonly Pick<SettleItem, "settlement" | "progress" | "journalWorkerId">[] = [
  { settlement: { kind: "complete" } },
  { settlement: { kind: "complete" }, progress: { done: 1, of: 2, run: 1 } },
  { settlement: { kind: "remove" }, journalWorkerId: "w" },
  { settlement: { kind: "wait", dueInMs: 1 } },
];

const DONE = { outcome: "done", olderThanMs: 1 } as const;

/**
 * Calls that build their statement variant internally. The first statement that each call sends is
 * snapshotted.
 */
export const STATEMENT_CALLS: readonly Call[] = [
  ...WORKER_STATEMENTS.map(
    ([, send]): Call =>
      (executor) =>
        send(executor, [1, 2, 3, 4]),
  ),
  ...INSERTS,
  (executor) => claimJobs(executor, tables, claimRequest({ hasBacklog: true, prefetch: 1_000 })),
  ...[null, "a"].map(
    (name): Call =>
      (executor) =>
        listJobs(executor, tables, {
          status: "done",
          errorHash: null,
          retrying: null,
          phase: null,
          since: null,
          until: null,
          enqueuedSince: null,
          enqueuedUntil: null,
          payload: null,
          where: null,
          behind: null,
          limitKey: null,
          earlierNames: null,
          queue: null,
          name,
          limit: 1,
          after: null,
        }),
  ),
  ...SETTLE_ITEMS.map(
    (item): Call =>
      (executor) =>
        createOutcomeWriter(tables, FEATURE_SQL)(executor, [
          { id: 1, leaseVersion: 1, claimedUs: 0, recordsIdempotencyKey: false, ...item },
        ]),
  ),
  (executor) =>
    expiredJobs(tables, FEATURE_SQL, { ...DONE, keepsJournal: true }).remove(executor, [1]),
  (executor) => pruneDependentRows(executor, tables, "steps", [1]),
  (executor) => pruneDependentRows(executor, tables, "output", [1]),
  (executor) => expiredJobs(tables, FEATURE_SQL, DONE, CHILDREN_TO_PRUNE).remove(executor, [1]),
];
