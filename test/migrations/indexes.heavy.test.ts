import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { indexedColumns } from "./catalog.js";

/** The columns that a claim, lease renewal, release or retry updates. */
const CLAIM_COLUMNS = new Set([
  "status",
  "lease_until",
  "lease_version",
  "locked_by",
  "attempts",
  "started_at",
  "expired_leases",
  "error_history",
  "last_error",
]);

/** Returns a message for each index that would prevent HOT updates when claiming jobs. */
async function findHotUpdateBlockers({ pool }: TestDatabase): Promise<string[]> {
  const columns = await indexedColumns(pool, "queue_jobs");
  return columns
    .filter(({ column }) => CLAIM_COLUMNS.has(column))
    .map(
      ({ index, column }) =>
        `Index ${index} uses ${column}, which a claim changes: each claim would write to every index.`,
    );
}

describe("the indexes of the jobs table", () => {
  let database: TestDatabase;

  beforeAll(async () => {
    database = await createDatabase();
  });
  afterAll(() => database.drop());

  test("each index uses exactly the expected columns", async () => {
    expect(await indexedColumns(database.pool, "queue_jobs")).toEqual(
      Object.entries({
        queue_jobs_before_line_idx: [
          "available_at",
          "blockers",
          "finished_at",
          "id",
          "line_checked_at",
          "priority",
          "queue",
        ],
        queue_jobs_cancelled_idx: [
          "cancel_requested_at",
          "finished_at",
          "followed_up_at",
          "name",
          "outcome",
        ],
        queue_jobs_failed_idx: ["finished_at", "id", "name", "outcome", "queue"],
        queue_jobs_finish_by_idx: ["finish_by", "finished_at"],
        queue_jobs_holder_idx: ["blockers", "holds_key", "id", "ordering_key", "outcome", "queue"],
        queue_jobs_in_line_idx: [
          "available_at",
          "blockers",
          "fair_key",
          "finished_at",
          "id",
          "line_checked_at",
          "name",
          "priority",
          "queue",
        ],
        queue_jobs_name_key_unique: ["idempotency_key", "name"],
        queue_jobs_old_rows_idx: ["available_at", "finished_at", "id", "limit_key", "unshifted_at"],
        queue_jobs_open_children_idx: ["finished_at", "id", "parent_id"],
        queue_jobs_ordering_head_unique: ["blockers", "finished_at", "ordering_key", "queue"],
        queue_jobs_ordering_next_idx: ["blockers", "finished_at", "id", "ordering_key", "queue"],
        queue_jobs_outcome_idx: ["finished_at", "id", "outcome"],
        queue_jobs_pkey: ["id"],
        queue_jobs_ready_idx: [
          "available_at",
          "blockers",
          "finished_at",
          "id",
          "priority",
          "queue",
        ],
        queue_jobs_retention_idx: ["finished_at", "id", "name", "outcome"],
        queue_jobs_sequence_idx: [
          "blockers",
          "finished_at",
          "id",
          "ordering_key",
          "queue",
          "sequence_number",
        ],
        queue_jobs_start_by_idx: ["finished_at", "start_by"],
        queue_jobs_tags_idx: ["id", "outcome", "tag_hashes"],
      }).flatMap(([index, columns]) => columns.map((column) => ({ index, column }))),
    );
  });

  test("no index includes a column that claiming a job changes, so claims can be HOT updates", async () => {
    expect(await findHotUpdateBlockers(database)).toEqual([]);
  });

  test.each([
    ["status", "key", "(status)"],
    ["locked_by", "expression", "(lower(locked_by))"],
    ["status", "predicate", "(id) where status = 'running'"],
    ["lease_until", "payload", "(id) include (lease_until)"],
  ])(
    "reports an index that prevents HOT updates of jobs (%s in its %s)",
    async (column, _, definition) => {
      await database.pool.query(`create index app_idx on queue_jobs ${definition}`);
      try {
        expect(await findHotUpdateBlockers(database)).toEqual([
          `Index app_idx uses ${column}, which a claim changes: each claim would write to every index.`,
        ]);
      } finally {
        await database.pool.query("drop index app_idx");
      }
    },
  );
});
