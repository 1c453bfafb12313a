import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/pglite";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { expect, test } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../../support/events.js";
import { openPglite } from "../../support/pglite.js";

test("a worker processes jobs end to end on PGlite", {
  timeout: 60_000,
}, async () => {
  const { client, close } = await openPglite();
  const db = drizzle(client);
  await db.execute(sql`create table effects (n integer not null)`);
  const settings = sql`select name, setting from pg_settings where context = 'user' order by name`;
  const before = await db.execute(settings);
  const spy = createEventSpy();
  const queue = createQueue({
    jobs: defineJobs({
      effect: defineJob({
        payload: z.object({ n: z.number() }),
        idempotencyKey: ({ n }) => `${n}`,
      }),
      plain: defineJob({
        payload: z.object({}),
        result: z.object({ ok: z.boolean() }),
        queue: "limited",
      }),
    }),
    limits: { limited: { running: 2, starts: { count: 15, perMs: 100 } } },
    instrumentation: spy.listener,
  });
  const worker = createWorker({
    queue,
    db,
    pollInterval: { minutes: 1 },
    handlers: {
      effect: ({ payload: { n }, commit }) =>
        commit(async (tx) => {
          await tx.execute(sql`insert into effects (n) values (${n})`);
          await queue.enqueue(tx, "plain", {});
        }),
      plain: () => ({ ok: true }),
    },
  });
  await worker.start();
  const items = Array.from({ length: 20 }, (_, n) => ({ name: "effect" as const, payload: { n } }));
  await db.transaction((tx) => queue.enqueueMany(tx, items));
  for (let done = 1; done <= 40; done += 1) await spy.next("job.done", undefined, 20_000);
  expect((await db.transaction((tx) => queue.enqueue(tx, "effect", { n: 3 }))).created).toBe(false);
  expect(await worker.stop()).toEqual({ released: 0, abandoned: [] });

  const effects = await db.execute(sql`select n from effects order by n`);
  expect(effects.rows).toEqual(Array.from({ length: 20 }, (_, n) => ({ n })));
  const left = await db.execute(
    sql`select count(*)::int as count from queue_jobs where status <> 'done'`,
  );
  expect(left.rows).toEqual([{ count: 0 }]);
  expect(spy.all("statement.errored")).toEqual([]);
  // The worker must leave the app's PGlite instance open, with its session settings unchanged.
  expect((await db.execute(settings)).rows).toEqual(before.rows);
  await close();
});

test("on PGlite an enqueue takes the key of a job that is being cancelled", async ({
  onTestFinished,
}) => {
  const { client, close } = await openPglite();
  onTestFinished(close);
  const db = drizzle(client);
  const sync = defineJob({
    payload: z.object({}),
    idempotencyKey: () => "ada",
    keepKey: "while open",
  });
  const queue = createQueue({ jobs: { sync } });
  const { id } = await queue.enqueueNow(db, "sync", {});
  await db.execute(sql`update queue_jobs set status = 'running', attempts = 1, lease_version = 1,
    started_at = now(), lease_until = now() + interval '1 hour'`);
  expect(await queue.enqueueNow(db, "sync", {})).toMatchObject({ id, created: false });
  await createAdmin({ queue }).cancel(db, id, { withChildren: true });
  expect(await queue.enqueueNow(db, "sync", {})).toMatchObject({ created: true });
});
