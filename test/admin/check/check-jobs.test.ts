import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, migratePayload } from "drizzle-queue";
import { checkJobs } from "drizzle-queue/admin";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { readUnfinishedPayloads } from "../../../src/admin/check/sql.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { openFixture } from "../../support/fixture.js";
import { insertJobsSql } from "../fixture.js";

const payload = migratePayload({
  from: z.object({ email: z.string() }),
  to: z.object({ to: z.record(z.string(), z.array(z.object({ n: z.number() }))) }),
  migrate: ({ email }) => ({ to: { [email]: [] } }),
});
const jobs = { mail: defineJob({ payload, earlierNames: ["sendMail"] }) };
const queue = createQueue({ jobs });

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const insert = (name: string, stored: unknown, count = 1, queueName = "default") =>
  fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload)
     select $4, $1, $2::jsonb from generate_series(1, $3::int) returning id::int`,
    [name, JSON.stringify(stored), count, queueName],
  );

test("checkJobs counts old-format payloads, invalid payloads and missing handlers for each job name", async () => {
  await insert("mail", { to: {} });
  const [unfit] = await insert("mail", { to: { "ada@secret": [{ n: "secret" }, {}] } }, 2);
  await insert("sendMail", { email: "secret" }, 3);
  await insert("constructor", {}, 1, "old");
  await fixture.rows(insertJobsSql("failed"), [1]);
  await fixture.rows(insertJobsSql("running"), [1]);
  const valid = { runsAs: "mail", hasHandler: true, lifted: 0, unfit: 0, problems: [] };
  const unknown = { ...valid, runsAs: null, hasHandler: false, jobs: 1 };
  const problems = [{ path: "to.*.*.n", problem: "invalid_type", jobs: 2, exampleId: unfit?.id }];
  expect(await checkJobs({ queue, db })).toEqual({
    ok: false,
    names: [
      { ...unknown, name: "constructor" },
      { ...valid, name: "mail", jobs: 3, unfit: 2, problems },
      { ...valid, name: "sendMail", jobs: 3, lifted: 3 },
      { ...unknown, name: "watched" },
    ],
    userSchedules: [],
    otherQueues: ["old"],
  });
});

test("checkJobs requires a handler only for jobs in the selected queues", async () => {
  await insert("sendMail", { email: "" });
  await insert("foreign", {}, 1, "other");
  const options = { queue, db, queues: ["default"] };
  expect((await checkJobs({ ...options, handlers: { mail() {} } })).ok).toBe(true);
  expect((await checkJobs({ ...options, handlers: {} })).ok).toBe(false);
});

test("checkJobs fails if jobs remain under a queue's old name, unless the served option lists that name", async () => {
  await insert("mail", { to: {} });
  await db.transaction((tx) =>
    queue.schedule(
      tx,
      "mail",
      { to: {} },
      { key: "k", cron: "0 8 * * *", options: { queue: "night" } },
    ),
  );
  const renamed = {
    db,
    queue: createQueue({
      jobs: { mail: defineJob({ payload, queue: "mails", earlierNames: ["sendMail"] }) },
    }),
  };
  expect(await checkJobs(renamed)).toMatchObject({
    ok: false,
    otherQueues: ["default", "night"],
  });
  expect(await checkJobs({ ...renamed, served: ["default", "night"] })).toMatchObject({ ok: true });
});

test.each([
  [{ idempotencyKey: () => "secret" }, "the same idempotency key at each occurrence"],
  [{ orderingKey: () => "" }, "its job is rejected: INVALID_OPTION"],
  [{ orderingKey: () => JSON.parse("secret") as string }, "a key function throws"],
])(
  "checkJobs fails if a stored schedule could not enqueue its job (case %#)",
  async (keys, problem) => {
    await db.transaction((tx) =>
      queue.schedule(tx, "mail", { to: {} }, { key: "k", cron: "0 8 * * *" }),
    );
    const changed = createQueue({
      jobs: { mail: defineJob({ payload, earlierNames: ["sendMail"], ...keys }) },
    });
    expect(await checkJobs({ queue: changed, db })).toMatchObject({
      ok: false,
      userSchedules: [{ unfit: 1, problems: [{ path: "", problem }] }],
    });
  },
);

test("checkJobs works in a read-only transaction, even if another transaction has locked the jobs", async () => {
  await insert("mail", { to: {} }, 4_100);
  await fixture.rows(`update queue_jobs set blockers = id % 2, priority = id % 3,
    ordering_key = case when id % 2 = 1 then (id % 3)::text end,
    available_at = case when id % 4 = 0 then 'infinity' else available_at end`);
  const statements: string[] = [];
  const logged = drizzle(fixture.pool, {
    logger: { logQuery: (text) => void statements.push(text) },
  });
  const found = await db.transaction(async (lockingTx) => {
    await lockingTx.execute("select from queue_jobs for update");
    return logged.transaction((tx) => checkJobs({ queue, db: tx }), {
      accessMode: "read only",
    });
  });
  expect(found).toMatchObject({ ok: true, names: [{ jobs: 4_100 }] });
  // Three pages and an empty one, for both the blocked and the unblocked jobs.
  expect(statements.filter((text) => /payload.*queue_jobs/s.test(text))).toHaveLength(8);
});

test("checkJobs reads large payloads in smaller pages", async () => {
  await insert("mail", { to: {}, padding: "x".repeat(2 ** 20) }, 17);
  const request = { queue: null, limit: 1_000 };
  const sizes: number[] = [];
  for await (const page of readUnfinishedPayloads(drizzleExecutor(db), queue.tables, request))
    if (page.length > 0) sizes.push(page.length);
  expect(sizes).toEqual([16, 1]);
});

test("checkJobs checks every stored schedule with a future run, even if reading them takes several queries", async () => {
  await fixture.rows(`
    insert into queue_user_schedules (name, key, cron, time_zone, settings, payload, last_due_at, next_due_at)
    select name, key, '* * * * *', 'UTC', settings::jsonb, payload::jsonb, now(), due from (values
      ('sendMail', 'lifted', '{}', '{"email": ""}', now()),
      ('sendMail', 'unfit', '{"options": {"queue": "other"}}', '{"to": 1}', now()),
      ('sendMail', 'over', '{}', '1', null),
      ('fax', 'unknown', '{}', '{}', now())
    ) as given (name, key, settings, payload, due)`);
  const large = createQueue({ jobs, maxPayloadBytes: 32 * 1024 * 1024 });
  expect(await checkJobs({ queue: large, db })).toMatchObject({
    ok: false,
    userSchedules: [
      { name: "fax", hasHandler: false },
      { runsAs: "mail", jobs: 2, lifted: 1, unfit: 1, problems: [{ path: "to" }] },
    ],
  });
  expect(await checkJobs({ queue, db, queues: ["default"] })).toMatchObject({
    ok: true,
    userSchedules: [{ jobs: 1 }],
  });
});

test.each([
  { queue: jobs },
  { db: {} },
  { handlers: 1 },
  { queues: [] },
  { queues: [""] },
  { only: [] },
])("checkJobs rejects an invalid option (%#)", async (invalid) => {
  await expect(checkJobs({ queue, db, ...invalid } as never)).rejects.toMatchObject({
    code: "INVALID_OPTION",
  });
});
