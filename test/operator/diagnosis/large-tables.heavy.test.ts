import { afterAll, expect, test } from "vitest";
import { EVERY_KIND_SQL } from "../../admin/alarms/every-kind.js";
import { admin } from "../../admin/alarms/scene.js";
import { openFixture } from "../../support/fixture.js";
import { insertMillionJobs } from "../../support/million-jobs.js";
import { openPageCountingSession } from "../../support/pages-read.js";
import { runStatements } from "../../support/roles.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

test("listProblems reads at most 2,000 pages of a million jobs", async () => {
  await insertMillionJobs(fixture.pool, 200);
  await runStatements(fixture.db, ...EVERY_KIND_SQL, "analyze queue_jobs");
  const { db, countPagesRead, close } = openPageCountingSession(fixture);
  const kinds = new Set<string>();

  // Outside a transaction, the reads would use another session than the one that counts.
  const pages = await countPagesRead(async () => {
    for (const { kind } of await db.transaction((tx) => admin.listProblems(tx))) kinds.add(kind);
  });
  await close();

  expect([...kinds]).toEqual(["late", "paused", "blocked", "schedule", "failing"]);
  expect(pages).toBeGreaterThan(20);
  expect(pages).toBeLessThanOrEqual(2_000);
}, 300_000);
