import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import { readPage } from "./pages.js";

const payload = z.object({ n: z.number() });
const jobs = { keyed: defineJob({ payload, idempotencyKey: ({ n }) => `key ${n}` }) };

/** Split into single statements, because a multi-statement query returns an array of results. */
const statements = ["monitor", "manage"]
  .map((name) => readPage(`examples/sql/${name}.sql`))
  .flatMap(({ text }) =>
    text
      .replaceAll(/^--.*\n/gm, "")
      .trim()
      .split(/;\s*/),
  )
  .filter((statement) => statement !== "");

let database: TestDatabase;

beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

describe("the statements of examples/sql", () => {
  test("every documented SQL statement runs without errors", async () => {
    expect(statements.length).toBeGreaterThan(10);
    for (const statement of statements) {
      const answer = await database.pool.query(statement).catch((error: unknown) => error);
      expect(answer, statement).toMatchObject({
        command: statement.slice(0, 6).toUpperCase(),
        rowCount: expect.any(Number),
      });
    }
  });

  test("the query for blocked ordering keys shows the blocking job's due time", async () => {
    await database.pool.query(
      `insert into queue_jobs (queue, name, payload, ordering_key, blockers, available_at)
       select 'held', 'plain', '{"n":1}', 'a', n, now() from generate_series(0, 1) as n`,
    );
    const blockedKeysQuery = statements.find((statement) =>
      statement.startsWith("select head.queue"),
    );
    const { rows } = await database.pool.query<{ queue: string; due_at: Date }>(
      blockedKeysQuery ?? "",
    );
    const blockingJob = rows.find(({ queue }) => queue === "held");
    expect(Math.abs(Number(blockingJob?.due_at) - Date.now())).toBeLessThan(60_000);
  });

  test("the manual cancel and requeue statements update the given job", async () => {
    const findManualStatement = (start: string): string =>
      (statements.find((statement) => statement.startsWith(start)) ?? "").replaceAll(
        "id = 1",
        "id = $1",
      );
    const insert = async (columns: string, values: string): Promise<number> => {
      const { rows } = await database.pool.query<{ id: string }>(
        `insert into queue_jobs (queue, name, payload, ${columns})
         values ('elsewhere', 'plain', '{"n":1}', ${values}) returning id`,
      );
      return Number(rows[0]?.id);
    };
    const row = async (id: number) => {
      const { rows } = await database.pool.query("select * from queue_jobs where id = $1", [id]);
      return rows[0] as Record<string, unknown> | undefined;
    };

    const waiting = await insert("start_by", "now()");
    await database.pool.query(findManualStatement("update queue_jobs set status = 'cancelled'"), [
      waiting,
    ]);
    expect(await row(waiting)).toMatchObject({ status: "cancelled", outcome: "cancelled" });

    await database.pool.query(findManualStatement("update queue_jobs set status = 'queued'"), [
      waiting,
    ]);
    expect(await row(waiting)).toMatchObject({
      status: "queued",
      outcome: null,
      attempts: 0,
      start_by: null,
    });

    const running = await insert("status, lease_until", "'running', now() + interval '1 minute'");
    await database.pool.query(findManualStatement("update queue_jobs set cancel_requested_at"), [
      running,
    ]);
    expect(await row(running)).toMatchObject({ cancel_requested_at: expect.any(Date) });
  });
});

test("a job's earlier attempt cannot complete it after a manual SQL requeue", async () => {
  const requeue = statements.find((statement) =>
    statement.startsWith("update queue_jobs set status = 'queued'"),
  );
  // Jobs left over from earlier tests would occupy one of the worker's two slots.
  await database.pool.query("delete from queue_jobs");
  const spy = createEventSpy();
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  const finishHandlers: (() => void)[] = [];
  const worker = createWorker({
    queue,
    db: drizzle(database.pool),
    concurrency: 2,
    pollInterval: { milliseconds: 20 },
    handlers: { keyed: () => new Promise<void>((resolve) => void finishHandlers.push(resolve)) },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(drizzle(database.pool), "keyed", { n: 4_711 });
  await spy.next("job.started", ({ jobId }) => jobId === id);
  await database.pool.query(
    `update queue_jobs set status = 'failed', outcome = 'failed', finished_at = now(), lease_until = null,
       last_error = 'Error: first life', error_history = '[{"attempt": 1}]' where id = $1`,
    [id],
  );
  await database.pool.query((requeue ?? "").replaceAll("id = 1", "id = $1"), [id]);
  await spy.next("job.started", ({ jobId }) => jobId === id);

  const row = async () => {
    const { rows } = await database.pool.query(
      "select status, attempts, lease_version, last_error, idempotency_key from queue_jobs where id = $1",
      [id],
    );
    return rows[0] as unknown;
  };
  const second = {
    status: "running",
    attempts: 1,
    lease_version: 2,
    last_error: "Error: first life",
    idempotency_key: "key 4711",
  };
  expect(await row()).toEqual(second);
  finishHandlers[0]?.();
  expect(await spy.next("lease.lost")).toMatchObject({ jobId: id, leaseVersion: 1 });
  expect(await row()).toEqual(second);
  finishHandlers[1]?.();
  expect(await spy.next("job.done")).toMatchObject({ jobId: id, leaseVersion: 2 });
  expect(await row()).toEqual({ ...second, status: "done" });
  await worker.stop();
});
