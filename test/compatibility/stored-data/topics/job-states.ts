import type { EnqueueItem } from "drizzle-queue";
import { expect } from "vitest";
import { createEventSpy } from "../../../support/events.js";
import { waitUntil } from "../../../support/wait-until.js";
import { type App, createApp } from "../../releases.js";
import { type Deployment, defineTopic } from "../topic.js";

const schedules = {
  running: {
    job: "plain",
    cron: "* * * * * *",
    payload: ({ dueAt }: { readonly dueAt: Date }) => ({ key: `scheduled ${dueAt.toISOString()}` }),
  },
  paused: { job: "plain", cron: "* * * * * *", payload: { key: "never" } },
} as const;

function open({ release, db }: Deployment) {
  const app = createApp(release);
  const admin = release.admin.createAdmin({ queue: app });
  return {
    app,
    admin,
    getStatus: async (id: number) => (await admin.getJob(db, id))?.status,
    async add(item: EnqueueItem<App["jobs"]>): Promise<number> {
      const [enqueued] = await db.transaction((tx) => app.enqueueMany(tx, [item]));
      return enqueued?.id ?? 0;
    },
  };
}

/** Finishes some jobs, leaves one waiting for a retry, and abandons two while they are running. */
async function runJobs(writer: Deployment) {
  const { release, db, pool } = writer;
  const { app, admin, add } = open(writer);
  const spy = createEventSpy();
  const worker = release.worker.createWorker({
    queue: app,
    db,
    instrumentation: spy.listener,
    only: ["plain", "keyed", "limited"],
    handlers: {
      plain: ({ payload: { key } }) => {
        if (key === "failed") throw new release.queue.FailJob("for good");
        if (key === "retrying") throw new Error("for now");
        return new Promise<undefined>(() => undefined);
      },
      keyed: ({ payload: { n } }) => ({ n }),
      limited: () => undefined,
    },
  });
  await worker.start();
  const run = async (
    name: "plain" | "keyed" | "limited",
    key: string,
    until: "job.started" | "job.done" | "job.failed" | "attempt.errored",
  ): Promise<number> => {
    const id = await add({ name, payload: { key, n: 7 } });
    await spy.next(until, ({ jobId }) => jobId === id);
    return id;
  };
  const ids = {
    done: await run("keyed", "done", "job.done"),
    failed: await run("plain", "failed", "job.failed"),
    retrying: await run("plain", "retrying", "attempt.errored"),
    abandoned: await run("plain", "abandoned", "job.started"),
    cancelling: await run("plain", "cancelling", "job.started"),
    limited: await run("limited", "first", "job.done"),
  };
  await run("limited", "second", "job.done");
  // Two handlers never return, so stopping abandons their jobs as a crash would. A crash also
  // leaves the worker's row.
  const { rows } = await pool.query(
    "select json_agg(queue_workers)::text as all from queue_workers",
  );
  await worker.stop({ gracePeriod: { seconds: 0 } });
  await pool.query(
    "insert into queue_workers select * from json_populate_recordset(null::queue_workers, $1) on conflict do nothing",
    [rows[0].all],
  );
  await admin.cancel(db, ids.cancelling);
  return ids;
}

async function runSchedules(writer: Deployment): Promise<void> {
  const { release, db } = writer;
  const { app, admin } = open(writer);
  const spy = createEventSpy();
  const options = { queue: app, db, instrumentation: spy.listener };
  // The schedule that will be paused is stored with a pattern that cannot fire before that.
  const paused = { ...schedules.paused, cron: "0 0 0 1 1 * 2070" };
  const scheduler = release.scheduler.createScheduler({
    ...options,
    schedules: { ...schedules, paused },
  });
  await scheduler.start();
  await admin.pauseSchedule(db, "paused");
  await spy.next("schedule.enqueued");
  await scheduler.stop();
}

async function addUnstartedJobs(writer: Deployment) {
  const { admin, add } = open(writer);
  const enqueue = (name: "plain" | "ordered" | "latest" | "paused", n = 0) =>
    add({ name, payload: { key: "a", n } });
  await admin.pauseQueue(writer.db, "paused");
  const ids = {
    due: await enqueue("plain"),
    later: await add({ name: "plain", payload: { key: "a" }, options: { delay: { minutes: 10 } } }),
    cancelled: await enqueue("plain"),
    head: await enqueue("ordered", 1),
    blocked: await enqueue("ordered", 2),
    latest: await enqueue("latest", 1),
    paused: await enqueue("paused"),
  };
  await enqueue("latest", 2);
  await admin.cancel(writer.db, ids.cancelled);
  return ids;
}

export const jobStates = defineTopic({
  title: "jobs in every state",
  since: "0.1.0",
  async write(writer) {
    const started = await runJobs(writer);
    await runSchedules(writer);
    return { ...started, ...(await addUnstartedJobs(writer)) };
  },
  tests: {
    async "each job has its id and status"(upgraded, ids) {
      const { admin, getStatus } = open(upgraded);
      const states = Object.entries(ids).map(async ([left, id]) => [left, await getStatus(id)]);
      expect(Object.fromEntries(await Promise.all(states))).toEqual({
        done: "done",
        limited: "done",
        failed: "failed",
        cancelled: "cancelled",
        abandoned: "running",
        cancelling: "running",
        retrying: "queued",
        due: "queued",
        later: "queued",
        head: "queued",
        blocked: "queued",
        latest: "queued",
        paused: "queued",
      });
      const { jobs } = await admin.listJobs(upgraded.db, { status: "failed", name: "plain" });
      expect(jobs.map(({ id }) => id)).toEqual([ids.failed]);
    },

    async "a stored key finds its duplicate, and rejects another payload"(upgraded, ids) {
      const { db, pool } = upgraded;
      const { app } = open(upgraded);
      const again = await app.enqueueNow(db, "keyed", { key: "done", n: 7 });
      expect(again).toMatchObject({ id: ids.done, created: false, status: "done" });
      await pool.query("delete from queue_jobs where id = $1", [ids.done]);
      expect(await app.enqueueNow(db, "keyed", { key: "done", n: 7 })).toMatchObject(again);
      const other = app.enqueueNow(db, "keyed", { key: "done", n: 8 });
      await expect(other).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
    },

    async "waitForJob suggests a nullable schema if the result was not kept"(upgraded) {
      const { db, pool } = upgraded;
      const { app } = open(upgraded);
      await pool.query("update queue_processed_keys set result = null");
      const again = await app.enqueueNow(db, "keyed", { key: "done", n: 7 });
      await expect(app.waitForJob(db, again)).rejects.toThrow("Let the schema take null");
    },

    async "an enqueue replaces the payload of a debounced job"(upgraded, ids) {
      const { db } = upgraded;
      const { app, admin } = open(upgraded);
      const later = await app.enqueueNow(db, "latest", { key: "a", n: 3 });
      expect(later).toMatchObject({ id: ids.latest, created: false });
      expect(await admin.getJob(db, ids.latest)).toMatchObject({ payload: { key: "a", n: 3 } });
    },

    async "a schedule enqueues each occurrence once, unless it is paused"(upgraded) {
      const { release, db, pool } = upgraded;
      const spy = createEventSpy();
      await using scheduler = release.scheduler.createScheduler({
        queue: open(upgraded).app,
        db,
        schedules,
        instrumentation: spy.listener,
      });
      await scheduler.start();
      await spy.next("schedule.enqueued");
      await scheduler.stop();
      const { rows } = await pool.query<{ key: string }>(
        "select payload ->> 'key' as key from queue_jobs where payload ->> 'key' ~ 'scheduled|never'",
      );
      expect(rows.length).toBeGreaterThanOrEqual(2);
      expect(new Set(rows.map(({ key }) => key)).size).toBe(rows.length);
      expect(rows).not.toContainEqual({ key: "never" });
    },

    async "the jobs run in order, within the rate, and not while paused"(upgraded, ids) {
      const { release, db, pool } = upgraded;
      const { app, admin, getStatus } = open(upgraded);
      const until = (id: number, status: string) =>
        waitUntil(`job ${id} is ${status}`, async () => (await getStatus(id)) === status);
      const ran: unknown[] = [];
      await using worker = release.worker.createWorker({
        queue: app,
        db,
        pollInterval: { milliseconds: 50 },
        instrumentation: [],
        handlers: {
          plain: ({ job }) => void ran.push(job.id),
          keyed: ({ payload: { n } }) => ({ n }),
          ordered: ({ job }) => void ran.push(job.id),
          latest: ({ payload }) => void ran.push(`latest ${payload.n}`),
          limited: () => undefined,
          paused: () => undefined,
        },
      });
      const { id: limited } = await app.enqueueNow(db, "limited", { key: "third" });
      expect(limited).toBeGreaterThan(Math.max(...Object.values(ids)));
      // Expire the dead worker's leases.
      await pool.query("update queue_jobs set lease_until = now() where lease_until is not null");
      await worker.start();
      for (const id of [ids.retrying, ids.latest]) await admin.runNow(db, id);
      expect(await admin.requeue(db, ids.failed)).toBe("requeued");
      for (const id of [ids.due, ids.abandoned, ids.retrying, ids.failed, ids.blocked, ids.latest])
        await until(id, "done");
      await until(ids.cancelling, "cancelled");
      expect(ran).toContain("latest 3");
      expect(ran.filter((id) => id === ids.head || id === ids.blocked)).toEqual([
        ids.head,
        ids.blocked,
      ]);
      expect(ran).not.toContain(ids.cancelling);
      expect(await admin.explainJob(db, limited)).toContainEqual(
        expect.objectContaining({ reason: "limited" }),
      );
      for (const id of [ids.later, ids.paused]) expect(await getStatus(id)).toBe("queued");
      await admin.resumeQueue(db, "paused");
      await until(ids.paused, "done");
    },

    async "pruning moves the finished jobs to the journal"(upgraded, ids) {
      const { release, db, pool } = upgraded;
      const { app, admin, getStatus } = open(upgraded);
      await pool.query(
        "update queue_jobs set finished_at = now() - interval '31 days' where finished_at is not null",
      );
      await using worker = release.worker.createWorker({
        queue: app,
        db,
        only: ["plain"],
        handlers: { plain: () => undefined },
        retention: { done: "journal" },
      });
      await worker.start();
      for (const id of [ids.cancelled, ids.due])
        await waitUntil(`job ${id} is pruned`, async () => (await getStatus(id)) === undefined);
      expect(await getStatus(ids.later)).toBe("queued");
      const { entries } = await admin.listJournal(db, { id: ids.cancelled });
      expect(entries).toMatchObject([{ outcome: "cancelled", worker: null }]);
    },
  },
});
