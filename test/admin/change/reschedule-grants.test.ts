import { createAdmin } from "drizzle-queue/admin";
import { afterAll, expect, test } from "vitest";
import { queue } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

test("rescheduling reads only the columns that time a job", async () => {
  const role = `${fixture.name}_mover`;
  await fixture.db.transaction(async (tx) => {
    await tx.execute(`create role ${role}; grant select on queue_steps, queue_workers to ${role};
      grant update, select (id, queue, name, status, attempts, waits_for, available_at, created_at, finished_at,
        start_by, finish_by, line_checked_at) on queue_jobs to ${role};
      set local role ${role}`);
    expect(await createAdmin({ queue }).reschedule(tx, 1, { runAt: new Date() })).toBe("missing");
    await tx.execute(`reset role; drop owned by ${role}; drop role ${role}`);
  });
});
