import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({ work: defineJob({ payload: z.object({}), lease: { seconds: 10 } }) }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  // Count rejections with a sequence, because `nextval` is not rolled back.
  await fixture.rows(`
    create sequence refusals;
    create table refuse (state text, times int);
    create function refuse() returns trigger language plpgsql as $$
      declare state text; times int;
      begin
        select refuse.state, refuse.times into state, times from public.refuse;
        if state is not null and nextval('public.refusals') <= times then
          raise exception 'refused for a while' using errcode = state;
        end if;
        return new;
      end $$;
    create trigger refuse before update on queue_jobs for each row
      when (new.status = 'done') execute function refuse()`);
});
afterEach(async () => {
  await fixture.rows("truncate refuse");
  await fixture.rows("alter sequence refusals restart");
  await fixture.clear();
});
afterAll(() => fixture.close());

const createTestWorker = (work: () => void | Promise<void>) =>
  createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: { work },
  });

const enqueue = (count: number) =>
  fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: count }, () => ({ name: "work" as const, payload: {} })),
    ),
  );

describe("job completion", () => {
  test.each([
    ["40P01", 1],
    ["40001", 1],
    ["57014", 1],
    ["53200", 1],
    ["40P01", 5],
  ])(
    "retries the write without rerunning the handler if it fails with %s %i times",
    async (state, times) => {
      let runs = 0;
      await fixture.rows("insert into refuse values ($1, $2)", [state, times]);
      await using worker = createTestWorker(() => {
        runs += 1;
      });
      await worker.start();
      await enqueue(5);
      for (let n = 0; n < 5; n += 1) await fixture.spy.next("job.done");
      expect(runs).toBe(5);
      expect(fixture.spy.all("statement.errored").length).toBeGreaterThanOrEqual(1);
      expect(fixture.spy.all("statement.errored")[0]?.error.code).toBe(state);
      expect(
        await fixture.rows("select distinct status, attempts, lease_version from queue_jobs"),
      ).toEqual([{ status: "done", attempts: 1, lease_version: 1 }]);
    },
  );

  test("a broken trigger delays only the affected job, which completes once the trigger is fixed", async () => {
    await fixture.rows(`
      create table alerts (job bigint);
      create function alert() returns trigger language plpgsql set search_path = '' as $$
        begin insert into alerts values (new.id); return new; end $$;
      create trigger alert before update on queue_jobs for each row
        when (new.status = 'done' and new.priority = 0) execute function alert()`);
    try {
      await using worker = createTestWorker(() => undefined);
      await worker.start();
      await fixture.db.transaction((tx) => queue.enqueue(tx, "work", {}, { priority: 0 }));
      await enqueue(50);
      for (let n = 0; n < 50; n += 1) await fixture.spy.next("job.done");
      expect(await fixture.rows("select priority from queue_jobs where status <> 'done'")).toEqual([
        { priority: 0 },
      ]);
      expect(fixture.spy.all("statement.errored").at(-1)?.error.code).toBe("42P01");
      await fixture.rows("alter function alert() set search_path = public");
      await fixture.spy.next("job.done");
      expect(await fixture.rows("select count(*)::int from alerts")).toEqual([{ count: 1 }]);
      expect(fixture.spy.all("lease.lost")).toEqual([]);
    } finally {
      await fixture.rows(
        "drop trigger alert on queue_jobs; drop function alert(); drop table alerts",
      );
    }
  });

  test("completes jobs even if the worker's main connection is terminated", async () => {
    const gate = createGate();
    let runs = 0;
    await using worker = createTestWorker(async () => {
      runs += 1;
      await gate.opened;
    });
    await worker.start();
    await enqueue(5);
    await waitUntil("all handlers are running", () => runs === 5);
    await fixture.rows(
      "select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database() and application_name = 'drizzle-queue main'",
    );
    gate.open();
    for (let n = 0; n < 5; n += 1) await fixture.spy.next("job.done");
    expect(runs).toBe(5);
    expect(
      await fixture.rows("select distinct status, attempts, lease_version from queue_jobs"),
    ).toEqual([{ status: "done", attempts: 1, lease_version: 1 }]);
  });

  test("completes a job even while every claim hits the statement timeout", async () => {
    const gate = createGate();
    await using worker = createTestWorker(() => gate.opened);
    await worker.start();
    await enqueue(1);
    await fixture.spy.next("job.started");
    await fixture.rows(`create function too_long() returns trigger language plpgsql as
      $$ begin raise exception 'too long' using errcode = '57014'; end $$`);
    await fixture.rows(`create trigger too_long before update on queue_jobs for each row
      when (new.status = 'running' and old.status = 'queued') execute function too_long()`);
    await enqueue(1);
    for (let n = 0; n < 2; n += 1) await fixture.spy.next("statement.errored");
    gate.open();
    await fixture.spy.next("job.done");
    expect(fixture.spy.all("job.claimed")).toHaveLength(1);
    await fixture.rows("drop function too_long cascade");
    await fixture.spy.next("job.done");
  });

  test("emits lease.lost once for a job deleted while running, and completes the others", async () => {
    const gate = createGate();
    await using worker = createTestWorker(() => gate.opened);
    await worker.start();
    const jobs = await enqueue(5);
    for (const _ of jobs) await fixture.spy.next("job.started");
    await fixture.rows("delete from queue_jobs where id = $1", [jobs[2]?.id]);
    gate.open();
    for (let n = 0; n < 4; n += 1) await fixture.spy.next("job.done");
    expect(await fixture.spy.next("lease.lost")).toMatchObject({
      jobId: jobs[2]?.id,
      noticedBy: "settle",
    });
    expect(fixture.spy.all("lease.lost")).toHaveLength(1);
    expect(
      await fixture.rows("select distinct status, count(*)::int from queue_jobs group by 1"),
    ).toEqual([{ status: "done", count: 4 }]);
    await enqueue(1);
    await fixture.spy.next("job.done");
  });
});
