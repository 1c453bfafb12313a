import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { createPollQuery } from "../../../src/features/results/sql.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { queue, startWorker } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

describe("waitForJob", () => {
  test("returns the parsed result of a done job", async () => {
    const job = await queue.enqueueNow(fixture.db, "report", { pages: 3 });
    const waiting = queue.waitForJob(fixture.db, job);
    await using _ = await startWorker(fixture);
    expect(await waiting).toEqual({ status: "done", id: job.id, result: { words: 30 } });
    // A wait that starts after the job has finished works too, and needs only the id and name.
    const { id } = job;
    expect(await queue.waitForJob(fixture.db, { id, name: "report" })).toEqual(await waiting);
  });

  test("returns a null result for a job without a result schema", async () => {
    const job = await queue.enqueueNow(fixture.db, "mail", "ada");
    await using _ = await startWorker(fixture);
    expect(await queue.waitForJob(fixture.db, job)).toEqual({
      status: "done",
      id: job.id,
      result: null,
    });
  });

  test("returns the last error once the job has exhausted its retries", async () => {
    let attempts = 0;
    const job = await queue.enqueueNow(fixture.db, "mail", "ada", { maxAttempts: 3 });
    await using _ = await startWorker(fixture, {
      mail() {
        attempts += 1;
        throw new Error(`No answer ${attempts}.`);
      },
    });
    const outcome = await queue.waitForJob(fixture.db, job);
    expect(outcome).toEqual({
      status: "failed",
      id: job.id,
      error: "Error: No answer 3.",
      cause: { name: "Error", message: "No answer 3." },
    });
  });

  test("resolves when the job is cancelled", async () => {
    const job = await queue.enqueueNow(fixture.db, "mail", "ada");
    const waiting = queue.waitForJob(fixture.db, job);
    await createAdmin({ queue }).cancel(fixture.db, job.id);
    expect(await waiting).toEqual({ status: "cancelled", id: job.id, error: null });
  });

  test("keeps waiting while the job sleeps in a step", async () => {
    const job = await queue.enqueueNow(fixture.db, "report", { pages: 3 });
    await using _ = await startWorker(fixture, {
      async report({ step }) {
        await step.sleep("nap", { seconds: 0.2 });
        return { words: 7 };
      },
    });
    expect(await queue.waitForJob(fixture.db, job)).toMatchObject({ result: { words: 7 } });
  });
});

test("waitForJob returns undefined on timeout and leaves the job queued", async () => {
  const job = await queue.enqueueNow(fixture.db, "report", { pages: 1 });
  expect(await queue.waitForJob(fixture.db, job, { timeout: { milliseconds: 1 } })).toBeUndefined();
  expect(await fixture.job(job.id)).toMatchObject({ status: "queued" });
});

test("waitForJob rejects with the signal's reason, whether aborted before or during the wait", async () => {
  const job = await queue.enqueueNow(fixture.db, "report", { pages: 1 });
  const controller = new AbortController();
  const waiting = queue.waitForJob(fixture.db, job, { signal: controller.signal });
  const reason = new Error("The browser has gone.");
  controller.abort(reason);
  await expect(waiting).rejects.toBe(reason);
  const late = queue.waitForJob(fixture.db, job, { signal: controller.signal });
  await expect(late).rejects.toBe(reason);
});

test("waitForJob survives terminated pool connections", async () => {
  const job = await queue.enqueueNow(fixture.db, "report", { pages: 3 });
  const waiting = queue.waitForJob(fixture.db, job);
  for (let lost = 0; lost < 3; lost += 1) {
    await fixture.rows(
      "select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and datname = current_database() and application_name = 'test'",
    );
  }
  await using _ = await startWorker(fixture);
  expect(await waiting).toMatchObject({ status: "done" });
});

describe("an uncommitted job", () => {
  test("keeps waiting while the enqueueing transaction is open", async () => {
    const [enqueued, commit] = [createGate(), createGate()];
    let id = 0;
    const enqueueing = fixture.db.transaction(async (tx) => {
      ({ id } = await queue.enqueue(tx, "report", { pages: 3 }));
      enqueued.open();
      await commit.opened;
    });
    await enqueued.opened;
    const job = { id, name: "report" } as const;
    expect(
      await queue.waitForJob(fixture.db, job, { timeout: { milliseconds: 500 } }),
    ).toBeUndefined();
    const waiting = queue.waitForJob(fixture.db, job);
    commit.open();
    await enqueueing;
    await using _ = await startWorker(fixture);
    expect(await waiting).toMatchObject({ status: "done" });
  });

  test("throws JOB_DELETED if the enqueue was rolled back", async () => {
    let id = 0;
    const enqueueing = fixture.db.transaction(async (tx) => {
      ({ id } = await queue.enqueue(tx, "report", { pages: 3 }));
      throw new Error("Not today.");
    });
    await expect(enqueueing).rejects.toThrow("Not today.");
    const waiting = queue.waitForJob(fixture.db, { id, name: "report" });
    await expect(waiting).rejects.toMatchObject({ code: "JOB_DELETED" });
  });
});

describe("retention that deletes done jobs immediately", () => {
  const settings = { retention: { done: 0 } } as const;

  test("finds the result through the job's idempotency key", async () => {
    await using _ = await startWorker(fixture, {}, settings);
    const job = await queue.enqueueNow(fixture.db, "keyed", { pages: 4 });
    await fixture.spy.next("job.done");
    const outcome = { status: "done", id: job.id, result: { words: 40 } };
    expect(await fixture.job(job.id)).toBeUndefined();
    expect(await queue.waitForJob(fixture.db, job)).toEqual(outcome);
    const again = await queue.enqueueNow(fixture.db, "keyed", { pages: 4 });
    expect(await queue.waitForJob(fixture.db, again)).toEqual(outcome);
  });

  test("finds a deleted job's result when waitForJob and watch share one query", async () => {
    await using _ = await startWorker(fixture, {}, settings);
    const { id } = await queue.enqueueNow(fixture.db, "keyed", { pages: 4 });
    await fixture.spy.next("job.done");
    const waiting = { id, name: "keyed", key: 'pages "4"', includeUnfinished: false };
    const watching = { id, name: null, key: undefined, includeUnfinished: true };
    const poll = createPollQuery(queue.tables);
    const { found } = await poll(drizzleExecutor(fixture.db), [waiting, watching]);
    expect(found.get(id)).toMatchObject({ status: "done", name: "keyed", result: { words: 40 } });
  });

  test("throws JOB_DELETED with a retention hint for a job without an idempotency key", async () => {
    const gate = createGate();
    const report = async () => gate.opened.then(() => ({ words: 1 }));
    await using _ = await startWorker(fixture, { report }, settings);
    const job = await queue.enqueueNow(fixture.db, "report", { pages: 4 });
    const waiting = queue.waitForJob(fixture.db, job);
    gate.open();
    await expect(waiting).rejects.toThrow("retention: { done: 0 }");
    await expect(queue.waitForJob(fixture.db, job)).rejects.toMatchObject({ code: "JOB_DELETED" });
  });
});

test("waitForJob rejects a stored result that no longer matches its schema", async () => {
  const job = await queue.enqueueNow(fixture.db, "report", { pages: 4 });
  await fixture.rows(
    `update queue_jobs set status = 'done', outcome = 'done', finished_at = now(), result = '{"words":"many"}'`,
  );
  await expect(queue.waitForJob(fixture.db, job)).rejects.toMatchObject({
    code: "INVALID_PAYLOAD",
    issues: [{ path: ["words"] }],
  });
});

describe("waitForJob argument validation", () => {
  const job = { id: 1, name: "report" } as const;
  test.each([
    [
      "an unknown job name",
      () => queue.waitForJob(fixture.db, { id: 1, name: "repot" as "report" }),
      "repot",
    ],
    [
      "an invalid id",
      () => queue.waitForJob(fixture.db, { ...job, id: Number.NaN }),
      "the job's id",
    ],
    ["an id without a name", () => queue.waitForJob(fixture.db, 1 as never), "job must be"],
    ["an invalid database", () => queue.waitForJob({} as never, job), "db must be"],
    [
      "an invalid timeout",
      () => queue.waitForJob(fixture.db, job, { timeout: { seconds: 0 } }),
      "timeout must be a duration from",
    ],
    [
      "an invalid signal",
      () => queue.waitForJob(fixture.db, job, { signal: {} as never }),
      "signal",
    ],
    [
      "an unknown option",
      () => queue.waitForJob(fixture.db, job, { timeLimit: 5 } as never),
      '"timeLimit"',
    ],
  ])("rejects %s", async (_, wait, message) => {
    await expect(wait()).rejects.toThrow(message);
  });

  test("rejects a transaction, since the job cannot start before the commit", async () => {
    const enqueueing = fixture.db.transaction(async (tx) => {
      await queue.waitForJob(tx, await queue.enqueue(tx, "report", { pages: 1 }));
    });
    await expect(enqueueing).rejects.toThrow("Commit first");
  });

  test("rejects an id that belongs to a job with a different name", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "mail", "ada");
    const waiting = queue.waitForJob(fixture.db, { id, name: "report" });
    await expect(waiting).rejects.toThrow(`job ${id} is not named "report"`);
  });
});
