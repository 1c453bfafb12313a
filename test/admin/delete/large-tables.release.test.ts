import { expect, onTestFinished, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { openPageCountingSession } from "../../support/pages-read.js";
import { admin } from "../fixture.js";

/** Every twentieth job belongs to tenant "0". */
const fillSql = (jobs: number): string => `
  insert into queue_jobs (queue, name, payload, tags, idempotency_key)
  select 'default', 'work', '{}', jsonb_build_object('tenant', (n % 20)::text), format('tenant:"%s":%s', n % 20, n)
  from generate_series(1, ${jobs}) as n;
  insert into queue_steps (job_id, kind, name) select id, 'step', 'read' from queue_jobs;
  insert into queue_processed_keys (job_id, name, idempotency_key) select id + ${jobs}, name, idempotency_key from queue_jobs`;

async function countPagesPerJob(jobs: number, isAnalyzed: boolean): Promise<number> {
  const fixture = await openFixture();
  const session = openPageCountingSession(fixture);
  onTestFinished(() => session.close().then(() => fixture.close()));
  await session.db.execute("alter table queue_jobs set (autovacuum_enabled = off)");
  await session.db.execute(fillSql(jobs));
  if (isAnalyzed) await session.db.execute("analyze");
  const count = jobs / 20;
  const pages = await session.countPagesRead(async () => {
    expect(await admin.eraseTenant(session.db, "0")).toMatchObject({
      rows: { jobs: count, steps: count, processedKeys: count },
      isComplete: true,
    });
  });
  return pages / jobs;
}

test.for([true, false])(
  "eraseTenant reads pages in proportion to the table size (analyzed: %s)",
  { timeout: 300_000 },
  async (isAnalyzed) => {
    const small = await countPagesPerJob(20_000, isAnalyzed);
    expect(await countPagesPerJob(200_000, isAnalyzed)).toBeLessThan(small * 2);
  },
);
