import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import type pg from "pg";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { findRunningIds } from "../../../src/operator/diagnosis/count-due-sql.js";
import { readQueueCounts } from "../../../src/operator/diagnosis/queue-counts.js";
import { listFullJobPage } from "../../../src/operator/lists/fill-page.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

const queue = createQueue({ jobs: defineJobs({ work: defineJob({ payload: z.object({}) }) }) });
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

const insert = (count: number, queueName: string, priority: number, isRunning: boolean) =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, priority, status, lease_until)
     select $1, 'work', '{}', $2, ${isRunning ? "'running', now() + interval '1 minute'" : "'queued', null"}
     from generate_series(1, $3::int)`,
    [queueName, priority, count],
  );

/** Behaves as if more jobs were unfinished than the search for running ones may read. */
const overBudgetDb = drizzle({
  client: {
    query: (query: pg.QueryConfig, values: unknown[]) =>
      fixture.pool.query(query, query.text.includes("find_running_ids") ? [0] : values),
  } as pg.Pool,
});

test("pages through the running jobs of every queue, whichever search each page uses", async () => {
  await insert(10, "a", 0, true);
  await insert(20_001, "a", 5, false);
  await insert(20_001, "b", 0, false);
  await insert(3, "b", 5, true);
  const listQueues = async (isSearchedByQueue: (page: number) => boolean) => {
    const found: string[] = [];
    let pages = 0;
    let after: string | undefined;
    do {
      const db = isSearchedByQueue(pages) ? overBudgetDb : fixture.db;
      const page = await listFullJobPage(
        { admin, db, tables: queue.tables },
        { status: "running", limit: 10, after },
        { readCounts: () => readQueueCounts(drizzleExecutor(fixture.db), tableNames()) },
      );
      found.push(...page.jobs.map((job) => job.queue));
      after = page.next ?? undefined;
      pages += 1;
    } while (after !== undefined && pages < 10);
    return found.toSorted().join("");
  };
  for (const byQueue of [[], [0], [1], [0, 1]])
    expect(await listQueues((page) => byQueue.includes(page))).toBe("aaaaaaaaaabbb");
  const findIds = (limit: number) =>
    findRunningIds(drizzleExecutor(fixture.db), tableNames(), limit);
  expect(await findIds(40_015)).toHaveLength(13);
  expect(await findIds(40_014)).toBeNull();
});
