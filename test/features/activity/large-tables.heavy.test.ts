import { afterAll, beforeAll, expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { addActivity } from "../../../src/features/activity/sql.js";
import { admin } from "../../admin/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { openPageCountingSession } from "../../support/pages-read.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

test("adding counts to a large activity table reads only a few pages", async () => {
  await fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     select 1, date_bin('1 minute', now(), 'epoch') - minute * interval '1 minute', 'default', 'job ' || nth, 1, 0, 0, '{1}', '{1}'
     from generate_series(0, 60) as minute, generate_series(1, 300) as nth`,
  );
  await fixture.rows("vacuum analyze queue_activity");
  const { db, countPagesRead, close } = openPageCountingSession(fixture, "queue_activity");
  const reportPages = await countPagesRead(() => admin.activity(db, { period: "hour" }));
  const counts = { queue: "default", name: "report", done: 1, failed: 0, retried: 0 };
  const writePages = await countPagesRead(() =>
    addActivity(drizzleExecutor(db), tableNames(), Date.now(), [
      { ...counts, waited: [1], took: [1] },
    ]),
  );
  await close();
  expect(reportPages).toBeGreaterThan(200);
  expect(writePages).toBeLessThan(50);
});
