import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { hasPgBouncer, type PgBouncer, startPgBouncer } from "../../support/pgbouncer.js";

const payload = z.object({ n: z.number() });
const queue = createQueue({
  jobs: defineJobs({ effect: defineJob({ payload }), nightly: defineJob({ payload }) }),
});

const skipNote = hasPgBouncer()
  ? ""
  : " (skipped: PgBouncer is missing, apt-get install pgbouncer)";

describe.skipIf(!hasPgBouncer()).each(DRIVERS)(
  `drains behind PgBouncer in transaction mode, on $driver${skipNote}`,
  ({ open }) => {
    let fixture: Fixture;
    let bouncer: PgBouncer;

    beforeAll(async () => {
      fixture = await openFixture();
      await fixture.rows("create table effects (n integer not null)");
      // With fewer server connections than clients, PgBouncer constantly reassigns sessions.
      bouncer = await startPgBouncer(fixture.url, 3);
    });
    afterEach(() => fixture.clear());
    afterAll(async () => {
      await bouncer.stop();
      await fixture.close();
    });

    test("two time-limited workers (drains) behind PgBouncer run every job exactly once", async () => {
      const apps = [1, 2].map(() => open(bouncer.url, { max: 3, throughPooler: true }));
      const drains = apps.map(({ db }) => {
        const handlers = defineHandlers(queue, db, {
          effect: async ({ payload: { n }, commit }) => {
            await commit((tx) => tx.execute(sql`insert into effects (n) values (${n})`));
          },
          nightly: () => undefined,
        });
        const schedules = {
          nightly: { job: "nightly", cron: "0 3 * * *", payload: { n: 0 } },
        } as const;
        const instrumentation = fixture.spy.listener;
        return createDrain({
          queue,
          db,
          handlers,
          schedules,
          instrumentation,
          maxDuration: { seconds: 20 },
        });
      });
      const items = Array.from({ length: 200 }, (_, n) => ({
        name: "effect" as const,
        payload: { n },
      }));
      await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
      const results = await Promise.all(drains.map((drain) => drain.now()));
      expect(results.reduce((sum, { done }) => sum + done, 0)).toBe(200);
      for (const { nextDueAt } of results) expect(nextDueAt).toBeInstanceOf(Date);
      await Promise.all(apps.map(({ close }) => close()));

      expect(fixture.spy.all("pooler.found")).toEqual([]);
      expect(fixture.spy.all("statement.errored")).toEqual([]);
      expect(await fixture.rows("select n from effects order by n")).toEqual(
        Array.from({ length: 200 }, (_, n) => ({ n })),
      );
    });
  },
);
