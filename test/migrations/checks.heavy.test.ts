import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { createDatabase, type TestDatabase } from "../support/database.js";

/** SQL expressions for a row's columns other than queue, name and payload. */
type Columns = Readonly<Record<string, string>>;

const running = { status: "'running'", lease_until: "now()" };
const done = { status: "'done'", outcome: "'done'", finished_at: "now()" };

describe("constraints of the jobs table", () => {
  let database: TestDatabase;

  beforeAll(async () => {
    database = await createDatabase();
  });
  afterAll(() => database.drop());

  function insert(columns: Columns): Promise<unknown> {
    const all: Columns = { queue: "'default'", name: "'report'", payload: "'{}'", ...columns };
    const names = Object.keys(all).join(", ");
    return database.pool.query(
      `insert into queue_jobs (${names}) values (${Object.values(all).join(", ")})`,
    );
  }

  test.each<[string, Columns]>([
    ["a queued job with every default", {}],
    ["a running job", running],
    ["a job that is done", done],
    ["a failed job", { ...done, status: "'failed'", outcome: "'failed'" }],
    ["a cancelled job", { ...done, status: "'cancelled'", outcome: "'cancelled'" }],
    ["a job on its last attempt", { ...running, attempts: "3", max_attempts: "3" }],
    ["priority 0 with all blocker bits set", { priority: "0", blockers: "7" }],
    ["priority 9", { priority: "9" }],
  ])("accepts %s", async (_, columns) => {
    await expect(insert(columns)).resolves.toMatchObject({ rowCount: 1 });
  });

  test.each<[string, string, Columns]>([
    ["status", "an unknown status", { status: "'retrying'" }],
    ["status", "a final status without outcome", { status: "'done'" }],
    ["status", "an outcome on a queued job", { outcome: "'queued'", finished_at: "now()" }],
    ["status", "an outcome that differs from the status", { ...done, outcome: "'failed'" }],
    ["finished_at", "a finished job without finished_at", { status: "'done'", outcome: "'done'" }],
    ["finished_at", "finished_at on an unfinished job", { finished_at: "now()" }],
    ["lease_until", "a running job without lease", { status: "'running'" }],
    ["lease_until", "a lease on a queued job", { lease_until: "now()" }],
    ["lease_until", "a lease on a finished job", { ...done, lease_until: "now()" }],
    ["attempts", "more attempts than allowed", { attempts: "4", max_attempts: "3" }],
    ["attempts", "negative attempts", { attempts: "-1" }],
    ["max_attempts", "zero allowed attempts", { max_attempts: "0" }],
    ["priority", "a priority below 0", { priority: "-1" }],
    ["priority", "a priority above 9", { priority: "10" }],
    ["blockers", "negative blockers", { blockers: "-1" }],
    ["blockers", "an unknown blocker", { blockers: "8" }],
  ])("the %s constraint rejects %s", async (rule, _, columns) => {
    await expect(insert(columns)).rejects.toMatchObject({
      code: "23514",
      constraint: `queue_jobs_${rule}_check`,
    });
  });

  test("the unique index rejects a second job with the same name and idempotency key", async () => {
    const keyed = { idempotency_key: "'report-1'" };
    await insert(keyed);
    await insert({ ...keyed, name: "'email'" });
    await expect(insert(keyed)).rejects.toMatchObject({
      code: "23505",
      constraint: "queue_jobs_name_key_unique",
    });
  });
});
