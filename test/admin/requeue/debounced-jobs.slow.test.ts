import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { browse } from "../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { openPageCountingSession } from "../../support/pages-read.js";

const payload = z.object({ product: z.string(), price: z.number() });
const orderingKey = ({ product }: z.output<typeof payload>) => product;
const queue = createQueue({
  jobs: defineJobs({
    index: defineJob({
      payload,
      orderingKey,
      debounce: { delay: { seconds: 0 }, maxDelay: { minutes: 1 } },
    }),
    book: defineJob({ payload, orderingKey }),
  }),
});
const admin = createAdmin({ queue });
/** An admin without job definitions, like the one that the CLI uses. */
const withoutRegistry = createAdmin({ queue: { jobs: {}, tables: queue.tables } });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from queue_journal");
});
afterAll(() => fixture.close());

async function enqueue(price: number, name: "index" | "book" = "index", product = "a") {
  const input = { product, price };
  const { id } = await (name === "index"
    ? queue.enqueueNow(fixture.db, "index", input)
    : queue.enqueueNow(fixture.db, "book", input));
  return id;
}

type State = "queued" | "running" | "done" | "failed" | "cancelled";

/** Sets a job's status and related columns, as a worker or an operator would. */
const setStatus = (id: number, status: State) =>
  fixture.rows(
    `update queue_jobs set status = $2, lease_version = 1, attempts = 1, blockers = 0,
       lease_until = case when $2 = 'running' then now() + interval '1 minute' end,
       outcome = case when $2 in ('done', 'failed', 'cancelled') then $2 end,
       finished_at = case when $2 in ('done', 'failed', 'cancelled') then now() end
     where id = $1`,
    [id, status],
  );

/** Completes a job the way a worker with `done: "journal"` does. */
const moveToJournal = (id: number) =>
  fixture.rows(
    `with deleted as (delete from queue_jobs where id = $1 returning *)
     insert into queue_journal (id, created_at, finished_at, attempts, outcome, queue, name, ordering_key)
     select id, created_at, now(), 1, 'done', queue, name, ordering_key from deleted`,
    [id],
  );

/** Creates a failed job, and a newer job with the same ordering key and the given status. */
async function createFailedAndNewer(name: "index" | "book", status: State) {
  const old = await enqueue(1, name);
  await setStatus(old, "failed");
  const later = await enqueue(2, name);
  if (status !== "queued") await setStatus(later, status);
  return { old, later };
}

describe.each([
  ["an app's admin", admin],
  ["an admin without the registry", withoutRegistry],
])("requeue by %s", (_, operator) => {
  test.each<State>(["queued", "running", "done", "failed", "cancelled"])(
    "does not requeue a debounced job if a newer job with its key is %s",
    async (status) => {
      const { old, later } = await createFailedAndNewer("index", status);
      expect(await operator.requeue(fixture.db, old)).toBe("outdated");
      expect(await fixture.job(old)).toMatchObject({ status: "failed" });
      if (status !== "failed" && status !== "cancelled") return;
      // The newest job of the key can be requeued.
      expect(await operator.requeueMany(fixture.db, [later, old])).toEqual([
        { id: later, answer: "requeued" },
        { id: old, answer: "outdated" },
      ]);
    },
  );

  test("requeues a debounced job that is the newest with its key", async () => {
    const other = await enqueue(1, "index", "b");
    const old = await enqueue(1);
    await setStatus(old, "failed");
    await setStatus(await enqueue(2, "index", "b"), "done");
    expect(other).toBeLessThan(old);
    expect(await operator.requeue(fixture.db, old)).toBe("requeued");
    expect(await fixture.job(old)).toMatchObject({ status: "queued" });
  });

  test("does not requeue a debounced job if a newer job with its key may have run and been pruned", async () => {
    const { old, later } = await createFailedAndNewer("index", "done");
    await fixture.rows("delete from queue_jobs where id = $1", [later]);
    expect(await operator.requeue(fixture.db, old)).toBe("unknown");
    const { text } = await browse(fixture).post(`/jobs/${old}`, {
      action: "requeue",
      job: `${old}`,
    });
    const { output } = await runInProcess(["requeue", `${old}`], fixture.url);
    for (const message of [text, output]) {
      expect(message).toContain("debounced, and a later job with the same key may have run");
      expect(message).not.toContain("child");
    }
    expect(await fixture.job(old)).toMatchObject({ status: "failed" });
  });

  test("does not requeue a debounced job if a newer job with its key has been archived", async () => {
    const [alone, old] = [await enqueue(1, "index", "b"), await enqueue(1)];
    for (const id of [alone, old]) await setStatus(id, "failed");
    await moveToJournal(await enqueue(2));
    expect(await operator.requeueMany(fixture.db, [alone, old])).toEqual([
      { id: alone, answer: "requeued" },
      { id: old, answer: "outdated" },
    ]);
  });

  test("requeues a debounced job if the archive of finished jobs has no newer job with its key", async () => {
    await moveToJournal(await enqueue(1, "index", "b"));
    const old = await enqueue(1);
    await setStatus(old, "failed");
    await fixture.rows("select nextval('queue_jobs_id_seq')");
    expect(await fixture.db.transaction((tx) => operator.requeue(tx, old))).toBe("requeued");
  });

  test("requeues a debounced job if no newer job with its key exists or could have been pruned", async () => {
    await setStatus(await enqueue(1, "index", "b"), "done");
    const old = await enqueue(1);
    await setStatus(old, "failed");
    await fixture.rows("select nextval('queue_jobs_id_seq')");
    expect(await operator.requeue(fixture.db, old)).toBe("requeued");
  });

  test.each<State>(["queued", "running", "done", "failed"])(
    "requeues a non-debounced job even if a newer job with its ordering key is %s",
    async (status) => {
      const { old } = await createFailedAndNewer("book", status);
      expect(await operator.requeue(fixture.db, old)).toBe("requeued");
    },
  );
});

test("does not requeue a debounced job from an older release if a newer job with its key has completed", async () => {
  const { old } = await createFailedAndNewer("index", "done");
  await fixture.rows("update queue_jobs set input_hash = null");
  expect(await admin.requeue(fixture.db, old)).toBe("outdated");
});

test("a debounced job stays queued ahead of a newer job that was enqueued before its requeue committed", async () => {
  const old = await enqueue(1);
  await setStatus(old, "failed");
  await fixture.db.transaction(async (tx) => {
    expect(await admin.requeue(tx, old)).toBe("requeued");
    await enqueue(2);
  });
  expect(
    await fixture.rows("select payload->'price' as price, blockers from queue_jobs order by id"),
  ).toEqual([
    { price: 1, blockers: 1 },
    { price: 2, blockers: 1 },
  ]);
});

test("does not requeue a debounced job while another transaction is enqueueing a newer one", async () => {
  const old = await enqueue(1);
  await setStatus(old, "failed");
  await fixture.db.transaction(async (tx) => {
    await queue.enqueue(tx, "index", { product: "a", price: 2 });
    expect(await admin.requeue(fixture.db, old)).toBe("busy");
  });
  expect(await admin.requeue(fixture.db, old)).toBe("outdated");
});

test("requeues 1,000 debounced jobs in a table of 100,000 without a table scan per job", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, input_hash, ordering_key, status, outcome, finished_at)
     select 'default', case when n % 50 = 0 then 'index' else 'book' end, '{}', ''::bytea, n::text, of, of, now()
     from generate_series(1, 100000) as n, lateral (select case when n % 100 = 0 then 'failed' else 'done' end as of) as state`,
  );
  const ids = await admin.listJobIds(fixture.db, { status: "failed", name: "index" });
  expect(ids).toHaveLength(1_000);
  const { db, countPagesRead, close } = openPageCountingSession(fixture);
  const pagesRead = await countPagesRead(async () => {
    const answers = await admin.requeueMany(db, ids);
    expect(answers.filter(({ answer }) => answer !== "requeued")).toEqual([]);
  });
  await close();
  // The table has more than a thousand pages.
  expect(pagesRead / ids.length).toBeLessThan(100);
});
