import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, expect, test } from "vitest";
import { drizzleExecutor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { renewLeases } from "../../src/engine/lease/renewal-sql.js";
import { createOutcomeWriter } from "../../src/engine/settle/sql.js";
import { lockBatch } from "../../src/features/batches/sql.js";
import { checkOrder } from "../../src/features/ordering/sql.js";
import type { Attempt } from "../../src/row/fence.js";
import { FEATURE_SQL } from "../../src/worker/feature-sql.js";
import { createDatabase, type TestDatabase } from "../support/database.js";

const tables = tableNames();
/** A timestamp in 2026 that needs full microsecond precision. */
const CLAIM_TIME_US = 1_798_257_382_123_457;

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

const sorted = (ids: Iterable<number>): number[] => [...ids].sort((a, b) => a - b);

test.for([1, 2, 3])(
  "batched statements affect only jobs whose lease version and claim time match the attempt (seed %i)",
  async (seed) => {
    let state = seed;
    const randomBelow = (limit: number): number => {
      state = (state * 48_271) % 2_147_483_647;
      return state % limit;
    };
    // Use only two claim times, 1 µs apart, so that a row often matches another attempt in the
    // list.
    const randomAttempt = (id: number): Attempt => ({
      id,
      leaseVersion: randomBelow(8) === 0 ? 2 : 1,
      claimedUs: CLAIM_TIME_US + randomBelow(2),
    });
    const rows = Array.from({ length: 200 }, (_, index) => randomAttempt(index + 1));
    await database.pool.query("truncate queue_jobs");
    await database.pool.query(
      `insert into queue_jobs (id, queue, name, payload, status, lease_until, lease_version, started_at) overriding system value
       select id, 'q', 'n', '{}', 'running', now() + interval '1 hour', "leaseVersion", 'epoch'::timestamptz + ("claimedUs" || ' microseconds')::interval
       from json_to_recordset($1) as given (id int, "leaseVersion" int, "claimedUs" bigint)`,
      [JSON.stringify(rows)],
    );
    const attempts = rows
      .filter(() => randomBelow(4) > 0)
      .map(({ id }) => randomAttempt(id))
      .reverse();
    const passes = (attempt: Attempt): boolean =>
      JSON.stringify(attempt) === JSON.stringify(rows[attempt.id - 1]);
    const passing = sorted(attempts.filter(passes).map(({ id }) => id));
    const lost = new Map(attempts.filter((one) => !passes(one)).map(({ id }) => [id, "lost"]));
    expect(Math.min(passing.length, lost.size)).toBeGreaterThan(30);

    const executor = drizzleExecutor(drizzle(database.pool));
    expect(sorted(await lockBatch(executor, tables, attempts))).toEqual(passing);
    expect(sorted((await checkOrder(executor, tables, attempts)).mayStart)).toEqual(passing);
    const leases = attempts.map((attempt) => ({ ...attempt, leaseMs: 60_000 }));
    expect(await renewLeases(executor, tables, leases)).toEqual(lost);
    const { unsettled } = await createOutcomeWriter(tables, FEATURE_SQL)(
      executor,
      attempts.map((attempt) => ({
        ...attempt,
        settlement: { kind: "remove" },
        recordsIdempotencyKey: false,
      })),
    );
    expect(unsettled).toEqual(lost);
    expect((await database.pool.query("select from queue_jobs")).rowCount).toBe(
      rows.length - passing.length,
    );
  },
);
