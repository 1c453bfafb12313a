/** The counts that precede every change by the CLI. */
import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tallyJobs } from "../../../src/operator/bulk/tally-sql.js";
import { insertFinished, queue } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

test("a role that may not read tags or contexts gets the names without tenants", async () => {
  const ids = await insertFinished(fixture, "failed", 2);
  const client = await fixture.pool.connect();
  try {
    await client.query("grant select (id, name) on queue_jobs to pg_monitor; set role pg_monitor");
    const call = {
      executor: drizzleExecutor(drizzle(client)),
      tables: queue.tables,
      app: { jobs: {} },
    };
    expect(await tallyJobs(call, ids, true)).toEqual({
      names: [["report", 2]],
      tenants: [],
      followUps: "unknown",
    });
  } finally {
    client.release(true);
  }
});
