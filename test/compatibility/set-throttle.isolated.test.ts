import { drizzle } from "drizzle-orm/node-postgres";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { browse } from "../dashboard/fixture.js";
import { openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import {
  currentRelease,
  importRelease,
  PREVIOUS_VERSION,
  printReleasedSql,
  type Release,
} from "./releases.js";

const previous = await importRelease(PREVIOUS_VERSION);

const define = ({ queue: { createQueue, defineJob } }: Release) =>
  createQueue({
    jobs: { sync: defineJob({ payload: z.string(), limitKey: (customer) => customer }) },
    limits: { default: { perKey: { running: 5 } } },
  });
const queue = define(currentRelease);
const admin = currentRelease.admin.createAdmin({ queue });
const acme = { queue: "default", limitKey: "acme" };

test.each([acme, { queue: "default" }])(
  `a worker of ${PREVIOUS_VERSION} and a current one start no job until the throttle of %j ends`,
  async (target) => {
    const fixture = await openFixture();
    onTestFinished(() => fixture.close());
    const { db } = fixture;
    const instrumentation = fixture.spy.listener;
    const workers = [previous, currentRelease].map((release) =>
      release.worker.createWorker({
        queue: define(release),
        db,
        instrumentation,
        handlers: { sync: () => {} },
      }),
    );
    try {
      await Promise.all(workers.map((worker) => worker.start()));
      const { until } = await admin.setThrottle(db, target, { duration: { seconds: 3 } });
      for (let n = 0; n < 30; n++) await queue.enqueueNow(db, "sync", n % 2 ? "acme" : "other");
      const unfinished = () => fixture.rows("select from queue_jobs where status <> 'done'");
      await waitUntil("all jobs are done", async () => (await unfinished()).length === 0);
      const early = await fixture.rows(
        "select distinct payload #>> '{}' as key from queue_jobs where started_at < $1",
        [until],
      );
      expect(early).toEqual("limitKey" in target ? [{ key: "other" }] : []);
    } finally {
      await Promise.all(workers.map((worker) => worker.stop()));
    }
  },
);

test("an operator role that may not insert limits is told the one grant that it lacks", async () => {
  const fixture = await openFixture();
  const role = `operator_${crypto.randomUUID().slice(0, 8)}`;
  await fixture.rows(`create role ${role}`);
  const client = await fixture.pool.connect();
  onTestFinished(async () => {
    client.release(true);
    await fixture.rows(`drop owned by ${role}; drop role ${role}`);
    await fixture.close();
  });
  await fixture.rows(printReleasedSql(PREVIOUS_VERSION, "--grants", "operator", "--to", role));
  await fixture.rows(`revoke insert on queue_limits from ${role}`);
  await client.query(`set role ${role}`);
  const db = drizzle(client);
  const hold = () => admin.setThrottle(db, acme, { duration: { hours: 1 } });
  expect(await admin.setLimit(db, acme, { running: 1 })).toBe(true);
  expect(await admin.clearThrottle(db, acme)).toBe(false);
  const grant = 'insert on "public"."queue_limits" to <role>;';
  await expect(hold()).rejects.toThrow(grant);
  const form = { action: "set-throttle", name: "default", for: "1" };
  const page = await browse(fixture, { queue, db, allow: ["set-limit"] }).post("/limits", form);
  expect(page.text).toContain("insert on &quot;public&quot;.&quot;queue_limits&quot;");
  await fixture.rows(`grant insert on queue_limits to ${role}`);
  expect((await hold()).notes).toEqual(["idle"]);
});
