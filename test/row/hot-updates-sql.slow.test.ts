import { queueExtrasSql } from "drizzle-queue/schema";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { Executor, Row } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { claimJobs } from "../../src/engine/claim/loop.js";
import type { ClaimedJob } from "../../src/engine/claim/result.js";
import { renewLeases } from "../../src/engine/lease/renewal-sql.js";
import { tagColumns } from "../../src/row/insert.js";
import { claimRequest } from "../support/claims.js";
import { createDatabaseOn, type TestDatabase } from "../support/database.js";
import { type PostgresServer, startPostgresServer } from "../support/postgres-server.js";
import { waitUntil } from "../support/wait-until.js";

const JOB_COUNT = 4_000;
const BATCH_SIZE = 200;
const RENEWALS = 3;

let server: PostgresServer;
let database: TestDatabase;

beforeAll(async () => {
  // Use a dedicated server without autovacuum, whose ANALYZE takes a snapshot that blocks HOT
  // pruning.
  server = await startPostgresServer({ settings: { autovacuum: "off" } });
  database = await createDatabaseOn(server.url);
});

afterAll(async () => {
  await database.drop();
  await server.dispose();
});

/** Returns the number of all updates and of HOT updates on `queue_jobs`. */
async function readUpdateCounts(): Promise<{ all: number; hot: number }> {
  const { rows } = await database.pool.query<{ all: number; hot: number }>(
    `select n_tup_upd::int as all, n_tup_hot_upd::int as hot
       from pg_stat_user_tables where relname = 'queue_jobs'`,
  );
  return rows[0] ?? { all: -1, hot: -1 };
}

test("with queueExtrasSql() and no old snapshot, at least 95 % of claims and renewals are HOT updates, even with tags", async () => {
  for (const statement of queueExtrasSql().split("--> statement-breakpoint")) {
    await database.pool.query(statement);
  }
  const tags = tagColumns(
    "case when n > 1000 then jsonb_build_object('tenant', 't' || n % 7, 'order', n::text) end",
  );
  await database.pool.query(
    `insert into queue_jobs (queue, name, payload, idempotency_key, input_hash, tags, tag_hashes)
       select 'default', 'note', jsonb_build_object('id', gen_random_uuid()), 'key ' || n, sha256(n::text::bytea),
         ${tags.tags}, ${tags.tag_hashes}
       from generate_series(1, ${JOB_COUNT}) as n`,
  );
  const executor: Executor = {
    run: async ({ text, values }): Promise<readonly Row[]> =>
      (await database.pool.query<Row>(text, [...values])).rows,
  };
  const claimed: ClaimedJob[] = [];
  for (let taken = 0; taken < JOB_COUNT; taken += BATCH_SIZE) {
    const request = claimRequest({
      workerId: "host:12345:abcdef012345",
      names: ["note"],
      free: BATCH_SIZE,
      hasBacklog: true,
    });
    claimed.push(...(await claimJobs(executor, tableNames(), request))().jobs);
  }
  expect(claimed).toHaveLength(JOB_COUNT);
  for (let renewal = 1; renewal <= RENEWALS; renewal += 1) {
    for (let first = 0; first < JOB_COUNT; first += BATCH_SIZE) {
      const leases = claimed
        .slice(first, first + BATCH_SIZE)
        .map(({ id, leaseVersion, claimedUs }) => ({
          id,
          leaseVersion,
          claimedUs,
          leaseMs: 30_000,
        }));
      expect((await renewLeases(executor, tableNames(), leases)).size).toBe(0);
    }
  }
  const expected = JOB_COUNT * (1 + RENEWALS);
  await waitUntil(
    "the table statistics are up to date",
    async () => (await readUpdateCounts()).all >= expected,
  );
  const { all, hot } = await readUpdateCounts();
  expect(all).toBe(expected);
  expect(hot / all).toBeGreaterThanOrEqual(0.95);
});
