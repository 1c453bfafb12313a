import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import pg from "pg";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { roleGrantsSql } from "../../../src/db/grants/roles.js";
import { openFixture } from "../../support/fixture.js";
import { dropRoles, uniqueRole } from "../../support/roles.js";

const queue = createQueue({ jobs: { work: defineJob({ payload: z.string() }) } });

test.for(["created_at", "error_history"])(
  "a wait under a role that may not read %s fails at once, with the GRANT that mends it",
  async (missing) => {
    const [fixture, role] = [await openFixture(), uniqueRole("waiter")];
    const pool = new pg.Pool({ connectionString: fixture.url, options: `-c role=${role}` });
    onTestFinished(async () => {
      await pool.end();
      await fixture.close();
      await dropRoles(role);
    });
    await fixture.pool.query(`create role ${role}; ${roleGrantsSql(queue.tables, "enqueue", role)}
      grant select (started_at, lease_version, result, last_error, error_history, progress, created_at) on queue_jobs to ${role};
      grant select (result) on queue_processed_keys to ${role};
      revoke select (${missing}) on queue_jobs from ${role}`);
    const job = await queue.enqueueNow(fixture.db, "work", "");
    const wait = () => queue.waitForJob(drizzle(pool), job);
    const message = await wait().then(String, (error: Error) => error.message);
    const [grants = ""] = /grant select \(.*;/.exec(message) ?? [];
    expect(grants).toContain(missing);
    await fixture.pool.query(grants.replaceAll("<role>", role));
    await createAdmin({ queue }).cancel(fixture.db, job.id);
    expect(await wait()).toMatchObject({ status: "cancelled" });
  },
);
