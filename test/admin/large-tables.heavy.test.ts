import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { admin } from "../admin/fixture.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { openPageCountingSession } from "../support/pages-read.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test("countJobs and listJobs read a bounded number of pages from a table of 500,000 jobs", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     select 'default', 'watched', '{}', 'done', 'done', now() - n * interval '1 second' from generate_series(1, 300000) as n`,
  );
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload) select 'default', 'watched', '{}' from generate_series(1, 200000)`,
  );
  await fixture.rows("analyze queue_jobs");
  const { db, countPagesRead, close } = openPageCountingSession(fixture);
  const pagesRead = {
    whole: await countPagesRead(() => db.execute("select count(last_error) from queue_jobs")),
    counts: await countPagesRead(() => admin.countJobs(db)),
    done: await countPagesRead(() => admin.listJobs(db, { status: "done" })),
    queued: await countPagesRead(() => admin.listJobs(db, { status: "queued" })),
    running: await countPagesRead(() => admin.listJobs(db, { status: "running" })),
  };
  await close();
  // Sanity check that page reads are being counted.
  expect(pagesRead.whole).toBeGreaterThan(5_000);
  expect(pagesRead.counts).toBeLessThan(1_000);
  expect(Math.max(pagesRead.done, pagesRead.queued)).toBeLessThan(100);
  // None of the 200,000 unfinished jobs is running, so the scan stops at its limit of 20,000 rows.
  expect(pagesRead.running).toBeLessThan(2_000);
});

test("cancels 100,000 jobs of one ordering key in one statement, with bounded page reads per job", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, ordering_key, blockers)
     select 'default', 'move', '{}', 'a', (n > 1)::int from generate_series(1, 100000) as n`,
  );
  const ids = await admin.listJobIds(fixture.db, { status: "queued", name: "move" });
  const { db, countPagesRead, close } = openPageCountingSession(fixture);
  const pagesRead = await countPagesRead(async () => {
    expect(await admin.cancelMany(db, ids)).toHaveLength(100_000);
  });
  await close();
  expect(pagesRead / ids.length).toBeLessThan(100);
  // Identical timestamps show that a single statement cancelled all the jobs.
  expect(await fixture.rows("select distinct status, finished_at from queue_jobs")).toMatchObject([
    { status: "cancelled" },
  ]);
}, 120_000);
