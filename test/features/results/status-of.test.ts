import * as orm from "drizzle-orm";
import { count, eq, sql } from "drizzle-orm";
import { alias, bigint, integer, pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { sqlState } from "../../../src/db/errors/sql-errors.js";
import { type AppDatabase, DATABASES } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { runStatements, uniqueRole } from "../../support/roles.js";

const jobs = { work: defineJob({ payload: z.string() }) };
const queue = createQueue({ jobs });
const admin = createAdmin({ queue });

/** Its columns are named like those of the queue's tables, which must not capture them. */
const reports = pgTable("reports", {
  id: integer(),
  status: text().primaryKey(),
  jobId: bigint("job_id", { mode: "number" }),
});

const EXPECTED = {
  cancelled: "cancelled",
  deleted: null,
  done: "done",
  failed: "failed",
  journaled: "done",
  none: null,
  queued: "queued",
  running: "running",
};

describe.each(DATABASES)("on $driver", ({ open }) => {
  let app: AppDatabase;
  beforeAll(async () => {
    app = await open();
    const { db } = app;
    await db.execute(sql`create table reports (id int, status text primary key, job_id bigint)`);
    async function add(status: string): Promise<number> {
      const { id } = await queue.enqueueNow(db, "work", status);
      await db.insert(reports).values({ id, status, jobId: id });
      return id;
    }
    const handlers = {
      work({ payload }: { payload: string }) {
        if (payload === "failed") throw new FailJob("No ink.");
      },
    };
    await add("journaled");
    const maxDuration = { minutes: 1 };
    await createDrain({ queue, db, handlers, maxDuration, retention: { done: "journal" } }).now();
    await add("done");
    await add("failed");
    await drainJobs({ queue, db, handlers });
    await admin.cancel(db, await add("cancelled"));
    await db.execute(sql`delete from queue_jobs where id = ${await add("deleted")}`);
    await db.execute(
      sql`update queue_jobs set status = 'running', lease_until = now() where id = ${await add("running")}`,
    );
    await add("queued");
    await db.insert(reports).values({ status: "none" });
  });
  afterAll(() => app.close());

  const toObject = (rows: readonly { name: string; status: unknown }[]) =>
    Object.fromEntries(rows.map(({ name, status }) => [name, status]));

  test.each([
    ["a column", reports.jobId],
    ["an integer column named id", reports.id],
    ["an expression", sql`${reports.jobId}::text`],
  ])("it selects the status of the job in %s", async (_, jobId) => {
    expect(await app.db.$count(sql`queue_journal`)).toBe(1);
    const fields = { name: reports.status, status: queue.statusOf(jobId) };
    expect(toObject(await app.db.select(fields).from(reports))).toEqual(EXPECTED);
  });

  test("it works in a join, a filter and returning", async () => {
    const other = alias(reports, "job");
    const joined = await app.db
      .select({ name: reports.status, status: queue.statusOf(other.jobId) })
      .from(reports)
      .innerJoin(other, eq(other.status, reports.status));
    expect(toObject(joined)).toEqual(EXPECTED);
    const updated = await app.db
      .update(reports)
      .set({ id: reports.id })
      .where(eq(queue.statusOf(reports.jobId), "done"))
      .returning({ name: reports.status, status: queue.statusOf(reports.id) });
    expect(toObject(updated)).toEqual({ done: "done", journaled: "done" });
  });

  test("it can be grouped by", async () => {
    const status = queue.statusOf(reports.jobId).as("job_status");
    const groups = await app.db.select({ status, rows: count() }).from(reports).groupBy(status);
    expect(groups).toHaveLength(6);
    expect(groups).toContainEqual({ status: "done", rows: 2 });
  });

  async function readAsRole(...grants: string[]) {
    const role = uniqueRole("reader");
    let found: unknown;
    const reading = app.db.transaction(async (tx) => {
      const all = [`create role ${role}`, `grant select on reports, queue_jobs to ${role}`];
      await runStatements(tx, ...all, ...grants, `set local role ${role}`);
      const fields = { name: reports.status, status: queue.statusOf(reports.jobId) };
      found = toObject(await tx.select(fields).from(reports));
      tx.rollback();
    });
    return reading.catch((error) => found ?? sqlState(error));
  }

  test("a role that cannot read the journal gets an error, not a wrong status", async () => {
    expect(await readAsRole()).toBe("42501");
  });

  test("a job that row-level security hides has no status", async () => {
    const found = await readAsRole(
      "grant select on queue_journal to public",
      "alter table queue_jobs enable row level security",
      "create policy visible on queue_jobs using (status <> 'failed')",
    );
    expect(found).toEqual({ ...EXPECTED, failed: null });
  });

  test("it reads the tables of its own queue", async () => {
    await app.db.execute(sql`create schema "Other"`);
    for (const table of ["jobs", "journal"])
      await app.db.execute(`create table "Other".q_${table} (like queue_${table})`);
    const other = createQueue({ jobs, tables: { schema: "Other", prefix: "q_" } });
    const rows = await app.db
      .selectDistinct({ status: other.statusOf(reports.jobId) })
      .from(reports);
    expect(rows).toEqual([{ status: null }]);
  });
});

test("it works in a relational query", async () => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  await fixture.rows("create table reports (id int, status text primary key, job_id bigint)");
  // Drizzle 1.0 takes relations instead of a schema.
  const relations = Object(orm).defineRelations?.({ reports });
  const config = { client: fixture.pool, schema: { reports }, relations };
  const db = drizzle(config);
  const { id } = await queue.enqueueNow(db, "work", "a");
  await db.insert(reports).values({ status: "a", jobId: id });
  const rows = await db.query.reports.findMany({
    columns: { status: true },
    extras: relations
      ? ({ job: (table: typeof reports) => queue.statusOf(table.jobId) } as never)
      : (table) => ({ job: queue.statusOf(table.jobId).as("job") }),
  });
  expect(rows).toEqual([{ status: "a", job: "queued" }]);
});

test.each([42, undefined, "job_id"])("it refuses the plain value %s", (value) => {
  expect(() => queue.statusOf(value as never)).toThrow("admin.getJob");
});
