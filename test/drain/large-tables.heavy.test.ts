import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { openPageCountingSession } from "../support/pages-read.js";
import { waitUntil } from "../support/wait-until.js";

const payload = z.object({});
const queue = createQueue({
  jobs: defineJobs({ note: defineJob({ payload }), mail: defineJob({ payload, queue: "mails" }) }),
});

/** Column values for each kind of job that a drain call must skip. */
const SKIPPED_JOB_VALUES: Readonly<Record<string, string>> = {
  ended: "'default', 'note', now(), 0, null, 'done', 'done', now()",
  "postponed indefinitely": "'default', 'note', 'infinity', 0, null, 'queued', null, null",
  "due in an hour": "'mails', 'mail', now() + interval '1 hour', 0, n::text, 'queued', null, null",
  "blocked by an ordering key": "'mails', 'mail', now(), 1, n::text, 'queued', null, null",
};

test("a call with no due jobs reads a bounded number of pages, regardless of table size", async () => {
  const fixture = await openFixture();
  const session = openPageCountingSession(fixture);
  for (const values of Object.values(SKIPPED_JOB_VALUES))
    await session.db.execute(
      `insert into queue_jobs (queue, name, available_at, blockers, ordering_key, status, outcome, finished_at, payload)
       select ${values}, '{}' from generate_series(1, 100000) as n`,
    );
  const handlers = { note: () => undefined, mail: () => undefined };
  const drain = createDrain({ queue, db: session.db, handlers, maxDuration: { minutes: 1 } });
  // The first call in a process checks all ordering keys and prunes old rows.
  expect((await drain.now()).done).toBe(0);
  // A drain repeats a slow query on a second connection, and either copy can outlive the call.
  await waitUntil("the drain's other sessions have ended", async () => {
    const { rows } = await session.db.execute(
      `select from pg_stat_activity
       where datname = current_database() and pid <> pg_backend_pid()
         and (state <> 'idle' or application_name like 'drizzle-queue %')`,
    );
    return rows.length === 0;
  });
  for (const statistics of ["none", "fresh"]) {
    if (statistics === "fresh") await session.db.execute("analyze queue_jobs");
    const pagesRead = await session.countPagesRead(async () => {
      expect(await drain.now()).toMatchObject({ done: 0, nextDueAt: expect.any(Date) });
    });
    expect(pagesRead, `with ${statistics} statistics`).toBeLessThan(1_000);
  }
  await session.close();
  await fixture.close();
});
