import type { Executor } from "../../src/db/executor.js";
import { runFragments } from "../../src/db/statements/compose.js";
import { tableNames } from "../../src/db/table-names.js";
import { buildClaimFragment, claimJobs } from "../../src/engine/claim/loop.js";
import { findOrphanedLeases } from "../../src/engine/claim/orphaned-leases.js";
import { type ClaimRequest, withExtension } from "../../src/engine/claim/request.js";
import { createCommitGuard } from "../../src/engine/commit/commit-sql.js";
import { findCancelRequests } from "../../src/engine/lease/cancel-requests.js";
import { renewLeases } from "../../src/engine/lease/renewal-sql.js";
import { MORE_JOBS } from "../../src/engine/next-due.js";
import { createDeletedKeysPass } from "../../src/engine/prune/deleted-keys.js";
import { expiredJobs, expiredProcessedKeys } from "../../src/engine/prune/sql.js";
import type { Settlement } from "../../src/engine/settle/sql.js";
import { buildSettleFragment, createOutcomeWriter } from "../../src/engine/settle/sql.js";
import { cancelOutdated, tryLockJob } from "../../src/features/debounce/outdated-sql.js";
import { enqueueCancelHooks, findCancelled } from "../../src/features/follow-ups/cancelled-sql.js";
import { claimJobsToFail } from "../../src/features/follow-ups/sql.js";
import { confirmStarts } from "../../src/features/limits/confirm-sql.js";
import type { UnindexedJobSearch } from "../../src/features/limits/per-key/admit-sql.js";
import { computeKeyCursors } from "../../src/features/limits/per-key/cursor-scan-sql.js";
import { MIN_BACKLOG_ID, parkAndUnpark } from "../../src/features/limits/per-key/parking-sql.js";
import { withLimit } from "../../src/features/limits/sql.js";
import { createUnblocker } from "../../src/features/ordering/sql.js";
import { withNextOrderedJobs } from "../../src/features/ordering/successors.js";
import {
  hasOutputPrivileges,
  loadOutput,
  pruneOutput,
  writeOutput,
} from "../../src/features/output/sql.js";
import { SKIP_BAD_PAYLOADS } from "../../src/features/unreadable/worker.js";
import type { NewJob } from "../../src/row/insert.js";
import { FEATURE_SQL } from "../../src/worker/feature-sql.js";
import {
  createNextDueQuery,
  type NextDueOptions,
  nextDueSqlFragments,
} from "../../src/worker/find-next-due.js";

const tables = tableNames();
const limit = { queue: "default", running: 500, starts: 500, perMs: 1_000 };
const DAY_MS = 86_400_000;
/**
 * Ids of done jobs and processed keys to prune. Half the maximum batch size, because each row is
 * looked up twice.
 */
const OLD_IDS = Array.from({ length: 500 }, (_, index) => index + 1);
const RETRY_SETTLEMENT: Settlement = {
  kind: "end",
  status: "queued",
  delayMs: 1_000,
  isUncounted: false,
  error: '{"attempt":1,"at":null,"code":null,"name":"Error","message":"x","stack":null}',
  errorLine: "Error: x",
};
const SETTLEMENTS: readonly Settlement[] = [
  { kind: "complete" },
  { kind: "remove" },
  { kind: "discard" },
  RETRY_SETTLEMENT,
];

/**
 * The commit guard raises an error unless its job is leased, so this inserts a leased job in the
 * test's transaction.
 */
const INSERT_LEASED_JOB_SQL = `
  insert into public.queue_jobs (id, queue, name, payload, status, lease_version, attempts, started_at, lease_until, idempotency_key, input_hash)
  overriding system value
  values (0, 'default', 'note', '{}', 'running', 1, 1, 'epoch', now() + interval '1 hour', 'guarded', 'a')`;

export const DUE_OPTIONS: NextDueOptions = {
  queues: ["default"],
  names: ["note"],
  limits: [],
  usesKeyHoldOrSequence: false,
  hasMessages: false,
  namesWithCancelHook: ["note"],
};

/** The check for due work with all of its parts, whatever their probes say. */
export function createCompleteDueQuery(
  options: NextDueOptions,
): ReturnType<typeof createNextDueQuery> {
  const needs = [
    MORE_JOBS,
    ...nextDueSqlFragments(options).flatMap(({ probe }) => probe?.name ?? []),
  ];
  const find = createNextDueQuery(tables, options);
  return (executor, ...rest) => {
    const run: Executor["run"] = async (statement) =>
      needs.every((name) => statement.name.includes(name))
        ? executor.run(statement)
        : [{ found: JSON.stringify({ needs }) }];
    return find({ run }, ...rest);
  };
}

/**
 * Every statement that a running worker sends repeatedly. Tests run each once and roll back. The
 * optional third element is setup SQL.
 */
export const WORKER_STATEMENTS: readonly (readonly [
  what: string,
  send: (executor: Executor, ids: readonly number[]) => Promise<unknown>,
  before?: string,
])[] = [
  ["claim", (executor) => claimJobs(executor, tables, request())],
  [
    "claim under backlog",
    (executor) => claimJobs(executor, tables, { ...request(), hasBacklog: true }),
  ],
  [
    "claim after a scan cursor",
    (executor) => claimJobs(executor, tables, request({ positionAgoMs: 60_000 })),
  ],
  ["claim by ids", (executor) => claimJobs(executor, tables, requestById())],
  [
    "poll",
    (executor) =>
      claimJobs(executor, tables, {
        ...request(),
        poll: { queues: ["default", "empty"], lookaheadMs: 2_000 },
      }),
  ],
  [
    "near scan",
    (executor) =>
      claimJobs(executor, tables, request({ positionAgoMs: 1_000, lookbackMs: 10_000 })),
  ],
  [
    "scan from the beginning",
    (executor) => claimJobs(executor, tables, request({ lookbackMs: null })),
  ],
  ...[undefined, null].map(
    (lookbackMs) =>
      [
        lookbackMs === null ? "scan within a limit" : "claim within a limit",
        (executor: Executor) =>
          claimJobs(
            executor,
            tables,
            withLimit(
              { ...request(lookbackMs === null ? { lookbackMs } : {}), prefetch: 0 },
              limit,
            ),
          ),
      ] as const,
  ),
  ["per-key claim", (executor) => claimJobs(executor, tables, perKeyRequest())],
  [
    "per-key claim with a page of unchecked jobs",
    (executor) => {
      const page = { priority: 3, at: new Date(Date.now() - 600_000).toISOString(), id: 0 };
      return claimJobs(executor, tables, perKeyRequest({ lookbackMs: 60_000, page }));
    },
  ],
  [
    "confirm starts",
    (executor) => confirmStarts(executor, tables, "default", [{ claimedAtUs: 1, unused: 0 }]),
  ],
  [
    "park and unpark keys",
    (executor) =>
      parkAndUnpark(
        executor,
        tables,
        { ...limit, perKey: 3 },
        { backlogs: [[5, "a", "note"]], page: MIN_BACKLOG_ID },
      ),
  ],
  [
    "settle: snooze with a throttle",
    (executor, ids) =>
      settle(executor, buildSettleItems(ids, { ...RETRY_SETTLEMENT, throttle: "queue" })),
  ],
  ["cursor scan", (executor) => computeKeyCursors(executor, tables, "default")],
  [
    "claim for batches",
    (executor) => claimJobs(executor, tables, { ...request(), batchSizes: new Map([["note", 5]]) }),
  ],
  [
    "claim untried jobs",
    (executor) => claimJobs(executor, tables, withExtension(request(), SKIP_BAD_PAYLOADS)),
  ],
  [
    "scan for lost jobs that have a follow-up",
    (executor) =>
      claimJobs(executor, tables, claimJobsToFail(["note"])(request({ lookbackMs: null }))),
  ],
  ...SETTLEMENTS.map(
    (settlement) =>
      [
        `settle: ${settlement.kind}`,
        (executor: Executor, ids: readonly number[]) =>
          settle(executor, buildSettleItems(ids, settlement)),
      ] as const,
  ),
  [
    "settle: mixed outcomes",
    (executor, ids) =>
      settle(
        executor,
        ids.map((id, index) =>
          buildSettleItem(id, SETTLEMENTS[index % SETTLEMENTS.length] ?? RETRY_SETTLEMENT),
        ),
      ),
  ],
  [
    "settle: complete with results",
    (executor, ids) => settle(executor, buildSettleItems(ids, { kind: "complete", result: "1" })),
  ],
  [
    "settle: restart",
    (executor, ids) =>
      settle(
        executor,
        buildSettleItems(ids, { kind: "restart", payload: "{}", received: { a: true } }),
      ),
  ],
  [
    "settle: leave to others",
    (executor, ids) =>
      settle(
        executor,
        buildSettleItems(ids, { kind: "leave", error: '{"at":null}', errorLine: "Error: x" }),
      ),
  ],
  [
    "settle: fail with follow-ups",
    (executor, ids) =>
      settle(
        executor,
        buildSettleItems(ids, { ...RETRY_SETTLEMENT, status: "failed", delayMs: null }).map(
          (failed) => ({
            ...failed,
            followUp: buildFollowUp(failed.id),
          }),
        ),
      ),
  ],
  [
    "settle: fail with debounced follow-ups",
    (executor, ids) =>
      settle(
        executor,
        buildSettleItems(ids, { ...RETRY_SETTLEMENT, status: "failed", delayMs: null }).map(
          (failed) => ({
            ...failed,
            followUp: {
              ...buildFollowUp(failed.id),
              idempotencyKey: null,
              orderingKey: `${failed.id}`,
              maxDelayMs: 0,
            },
          }),
        ),
      ),
  ],
  ["find cancelled jobs", (executor) => findCancelled(executor, tables, ["note", "report"], [])],
  [
    "follow up cancelled jobs",
    (executor, ids) =>
      enqueueCancelHooks(
        executor,
        tables,
        ids.map((id) => ({ id, version: "1", followUp: buildFollowUp(id) })),
      ),
  ],
  [
    "find cancel requests",
    (executor, ids) =>
      findCancelRequests(
        executor,
        tables,
        ids.map((id) => ({ id, leaseVersion: 1, claimedUs: 0 })),
      ),
  ],
  ...[false, true].map(
    (isInTransaction) =>
      [
        isInTransaction ? "write output in a transaction" : "write output",
        (executor: Executor, ids: readonly number[]) =>
          writeOutput(executor, tables, ids.map(buildOutputFlush), isInTransaction),
      ] as const,
  ),
  ["load output", (executor, ids) => loadOutput(executor, tables, ids.map(buildOutputFlush))],
  ["may use output", (executor) => hasOutputPrivileges(executor, tables, "select", "delete")],
  ["prune output", (executor) => pruneOutput(executor, tables, 0)],
  [
    "renew",
    (executor, ids) =>
      renewLeases(
        executor,
        tables,
        ids.map((id) => ({ id, leaseVersion: 1, claimedUs: 0, leaseMs: 30_000 })),
      ),
  ],
  ...[true, false].map(
    (hasIdempotencyKey) =>
      [
        hasIdempotencyKey ? "guard with a key" : "guard",
        (executor: Executor) =>
          createCommitGuard(tables).run(executor, {
            id: 0,
            leaseVersion: 1,
            claimedUs: 0,
            hasIdempotencyKey,
            result: null,
          }),
        INSERT_LEASED_JOB_SQL,
      ] as const,
  ),
  ...(
    [
      ["jobs", expiredJobs(tables, FEATURE_SQL, { outcome: "done", olderThanMs: 60_000 })],
      [
        "jobs by name",
        expiredJobs(tables, FEATURE_SQL, {
          outcome: "done",
          olderThanMs: 60_000,
          kind: "done note",
        }),
      ],
      ["processed keys", expiredProcessedKeys(tables)],
    ] as const
  ).flatMap(([what, rows]) => [
    [`find old ${what}`, (executor: Executor) => rows.find(executor, null, 1_000)] as const,
    [
      `find more old ${what}`,
      (executor: Executor) =>
        rows.find(executor, { id: 1, timestampUs: (Date.now() - DAY_MS) * 1_000 }, 1_000),
    ] as const,
    [`prune ${what}`, (executor: Executor) => rows.remove(executor, OLD_IDS)] as const,
  ]),
  [
    "expire deleted keys",
    (executor) =>
      createDeletedKeysPass(
        executor,
        tables,
        {
          done: null,
          failed: 1,
          cancelled: 1,
          isKnown: () => true,
          getPeriods: () => new Map(),
          inherit: (_, ms) => ms,
        },
        () => () => false,
      )(),
  ],
  [
    "unblock heads",
    (executor) =>
      createUnblocker(tables).unblockKeys(
        executor,
        Array.from({ length: 200 }, (_, n) => ({ queue: "default", key: `key ${n}` })),
        {
          queueCursors: request({ positionAgoMs: 60_000 }).queueCursors,
          names: ["note"],
          cursorOffset: 100,
        },
      ),
  ],
  ...[false, true].map(
    (hasRules) =>
      [
        hasRules ? "start successors by the rules" : "start successors",
        (executor: Executor, ids: readonly number[]) => {
          const items = buildSettleItems(ids, { kind: "complete" }).map((done, n) => ({
            ...done,
            // Odd-numbered ordering keys already have an unblocked job, so use even ones.
            freedOrderingKey: { queue: "default", key: `key ${2 * n}` },
          }));
          const claim = { ...request({ positionAgoMs: -60_000 }), peeksPastLimit: false };
          return runFragments(executor, tables, [
            buildSettleFragment(items, FEATURE_SQL, null),
            buildClaimFragment(withNextOrderedJobs(claim, items, hasRules), tables),
          ]);
        },
      ] as const,
  ),
  [
    "find what is due next",
    (executor) => createNextDueQuery(tables, DUE_OPTIONS)(executor, "quick"),
  ],
  [
    "find what is due next, with every fragment",
    (executor) => createCompleteDueQuery(DUE_OPTIONS)(executor, "quick"),
  ],
  [
    "search heads",
    (executor) =>
      createUnblocker(tables).search(
        executor,
        { after: null, limit: 200 },
        { queueCursors: request().queueCursors, names: ["note"], cursorOffset: 10 },
      ),
  ],
  [
    "cancel outdated jobs",
    (executor) =>
      cancelOutdated(
        executor,
        tables,
        { note: "note" },
        {
          keys: [{ queue: "default", key: "key 1" }],
          range: { after: null, limit: 200 },
        },
      ),
  ],
  [
    "lock a job against enqueues",
    (executor) => tryLockJob(executor, tables, { id: 0, leaseVersion: 1, claimedUs: 0 }),
    INSERT_LEASED_JOB_SQL,
  ],
  [
    "find unanswered jobs",
    (executor, ids) =>
      findOrphanedLeases(executor, tables, {
        workerId: "w",
        pairs: request().queueCursors,
        claimSize: 100,
        leasedIds: ids,
      }),
  ],
];

const settle = createOutcomeWriter(tables, FEATURE_SQL);

const buildSettleItem = (id: number, settlement: Settlement) => ({
  id,
  leaseVersion: 1,
  claimedUs: 0,
  settlement,
  recordsIdempotencyKey: settlement.kind === "complete" || settlement.kind === "remove",
});
const buildOutputFlush = (id: number) => ({
  attempt: { id, leaseVersion: 1, claimedUs: 0 },
  rows: [{ number: 0, from: 0, count: 1, isCut: false, chunks: "[1]", log: null, notes: null }],
  isCompaction: id % 10 === 0,
});
const buildFollowUp = (id: number): NewJob => ({
  name: "note",
  queue: "other",
  priority: 5,
  maxAttempts: 1,
  runAt: null,
  delayMs: 0,
  idempotencyKey: `failed ${id}`,
  orderingKey: `key ${id}`,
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
});
const buildSettleItems = (ids: readonly number[], settlement: Settlement) =>
  ids.map((id) => buildSettleItem(id, settlement));

function request(
  options: { positionAgoMs?: number; lookbackMs?: number | null } = {},
): ClaimRequest {
  const { positionAgoMs, lookbackMs } = options;
  const cursor =
    positionAgoMs === undefined ? null : { atUs: (Date.now() - positionAgoMs) * 1_000, id: 0 };
  const priorities = Array.from({ length: 10 }, (_, priority) => priority);
  return {
    workerId: "w",
    queueCursors: priorities.flatMap((priority) =>
      ["default", "other"].map((queue) => ({ queue, priority, cursor })),
    ),
    names: ["note", "report"],
    free: 20,
    prefetch: 80,
    leaseMs: 30_000,
    leaseMsByName: { report: 60_000 },
    scan:
      lookbackMs === undefined ? undefined : { lookbackMs, exclusive: true, maxPoisonSuspects: 1 },
    peeksPastLimit: true,
    hasBacklog: false,
    leasedIds: () => [],
    ids: [],
  };
}

const perKeyRequest = (unindexedSearch?: UnindexedJobSearch): ClaimRequest => {
  const scan = request({ lookbackMs: null });
  const queueCursors = scan.queueCursors.filter(({ queue }) => queue === "default");
  return withLimit(
    { ...scan, queueCursors, prefetch: 0, unindexedSearch },
    { ...limit, perKey: 3 },
  );
};

const requestById = (): ClaimRequest => ({
  ...request({ positionAgoMs: 60_000 }),
  prefetch: 0,
  peeksPastLimit: false,
  ids: [1, 2, 3],
});
