import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse, insertFinished, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const readQueued = async (): Promise<string> =>
  (await browse(fixture).get("/jobs?status=queued")).text;

test("the recent jobs page lists every state and queue, newest first, and its first page is live", async () => {
  const ids: number[] = [];
  for (const outcome of ["done", "failed", "cancelled"] as const)
    ids.push(...(await insertFinished(fixture, outcome, 17)));
  ids.push((await queue.enqueueNow(fixture.db, "mail", {})).id);
  const first = await browse(fixture).get("/recent");
  expect(first.body).toContain('<a href="./recent" aria-current="page">Jobs</a>');
  expect(first.body).toContain('data-live="2"');
  expect(first.text).toMatch(/queued mails .* cancelled default .* failed default .* done default/);
  const next = /rel="next" href="([^"]*)"/.exec(first.body)?.[1];
  const second = await browse(fixture).get(`/recent${next}`);
  expect(second.body).not.toMatch(/rel="next"|data-live="/);
  expect((first.text + second.text).match(/(?<=#)\d+/g)?.map(Number)).toEqual(ids.toReversed());
});

test.each(["x", "-1", "1.5", "1e30"])("the recent jobs page rejects the cursor %s", async (id) => {
  expect((await browse(fixture).get(`/recent?before=${id}`)).status).toBe(400);
});

const LATER = "available_at = now() + interval '1 hour'";

test.each([
  [LATER, "Waiting for its scheduled time: "],
  [`${LATER}, waits_for = 'sleep'`, "Waiting for the end of a sleep: "],
  [`${LATER}, waits_for = 'message'`, "Waiting for a message. "],
  ["available_at = 'infinity', waits_for = 'children'", "Waiting for its children. "],
  ["name = '<i>'", "No running worker serves &quot;&lt;i&gt;&quot;"],
])("the queued list explains a job with %s", async (change, reason) => {
  await queue.enqueueNow(fixture.db, "report", {});
  await fixture.rows(`update queue_jobs set ${change}`);
  expect(await readQueued()).toContain(reason);
});

test.each(["attempts = 1, waits_for = 'retry'", "attempts = 1", "waits_for = 'retry'"])(
  "a retrying job with %s leaves the line to its error, unless its queue is paused",
  async (change) => {
    const readReason = async (): Promise<string | undefined> =>
      /class="reason">([^<]*)/.exec((await browse(fixture).get("/jobs?retrying=true")).body)?.[1];
    await queue.enqueueNow(fixture.db, "mail", {});
    await fixture.rows(`update queue_jobs set ${LATER}, last_error = 'Error: no ink', ${change}`);
    expect(await readReason()).toBeUndefined();
    await createAdmin({ queue }).pauseQueue(fixture.db, "mails");
    expect(await readReason()).toContain("paused");
  },
);

test("the queued list explains paused queues and ordering keys", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, ordering_key, blockers)
     values ('mails', 'mail', '{}', 'ada', 0), ('mails', 'mail', '{}', 'ada', 1)`,
  );
  await createAdmin({ queue }).pauseQueue(fixture.db, "mails");
  expect(await readQueued()).toMatch(
    /#(\d+) Queue \S+ has been paused .* Waiting for job \1 , which has the same ordering key/,
  );
});

test("the queued list sends as many statements for 40 jobs as for one", async () => {
  const addJobsAndCountStatements = async (count: number): Promise<number> => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, fair_key, parent_id)
       select 'default', 'report', '{}', n, 1 from generate_series(1, ${count}) as n`,
    );
    let sent = 0;
    const db = drizzle(fixture.pool, { logger: { logQuery: () => void sent++ } });
    expect((await browse(fixture, { db }).get("/jobs?status=queued")).text).toContain("No running");
    return sent;
  };
  expect(await addJobsAndCountStatements(1)).toBe(await addJobsAndCountStatements(39));
});

test.each([
  ["limitKey", "Limit key &quot;acme&quot; is throttled until"],
  ["queue", "Queue &quot;default&quot; is throttled until"],
] as const)("a throttled %s shows how many due jobs wait, and why", async (throttle, reason) => {
  const { db } = fixture;
  const limited = createQueue({
    jobs: { sync: defineJob({ payload: z.string(), limitKey: (customer) => customer }) },
    limits: { default: { perKey: { running: 1 } } },
  });
  for (let count = 0; count < 4; count++) await limited.enqueueNow(db, "sync", "acme");
  const sync = (): never => {
    throw new SnoozeJob({ delay: { minutes: 30 }, throttle });
  };
  const worker = createWorker({ queue: limited, db, handlers: { sync } });
  await worker.start();
  await expect.poll(readQueued).toContain(reason);
  await worker.stop();
  // The count is the same whether or not a worker has parked the jobs.
  for (const checkedAt of ["now()", "'infinity'"]) {
    await fixture.rows(`update queue_jobs set line_checked_at = ${checkedAt}`);
    expect(`${(await browse(fixture).get("/limits")).text} `).toContain(
      throttle === "queue" ? "Clear throttle 0 3 " : "Clear throttle 3 ",
    );
  }
});
