import { afterAll, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { createReleasedTables, upgradeTables } from "./released-tables.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, type Release } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const database = await createReleasedTables(PREVIOUS_VERSION);
await upgradeTables(database);
const { db, pool } = database;
afterAll(() => database.drop());

let sent: string[] = [];
beforeEach(async () => {
  sent = [];
  await pool.query("truncate queue_jobs, queue_processed_keys, queue_steps");
});

/** An invoice's key is the first word of its payload. It fails if that is all there is. */
function deploy({ queue: { createQueue, defineJob, FailJob }, admin, testing }: Release) {
  const payload = z.string();
  const queue = createQueue({
    jobs: {
      invoice: defineJob({
        payload,
        idempotencyKey: (text) => text.split(" ")[0] ?? "",
        result: payload.nullable(),
      }),
      order: defineJob({ payload, result: payload.nullable(), maxAttempts: 1 }),
    },
  });
  const work = () =>
    testing.drainJobs({
      queue,
      db,
      timeout: { minutes: 1 },
      handlers: {
        invoice({ payload: text }) {
          if (!text.includes(" ")) throw new FailJob("No amount.");
          sent.push(text);
          return text;
        },
        order: ({ payload: text, step }) => step.job("invoice", text),
      },
    });
  return { queue, admin: admin.createAdmin({ queue }), work };
}

/** Marks a deleted job only by a tombstone in `result`. */
const older = deploy(await importRelease("0.4.0"));
const previous = deploy(await importRelease(PREVIOUS_VERSION));
const current = deploy(currentRelease);

describe.for([
  [`${PREVIOUS_VERSION} reads a key that this release deleted`, current, previous],
  [`this release reads a key that ${PREVIOUS_VERSION} deleted`, previous, current],
  ["this release reads a key that 0.5.0 deleted", deploy(await importRelease("0.5.0")), current],
  ["this release reads a key that 0.4.0 deleted", older, current],
] as const)("%s", ([, deleter, reader]) => {
  test.for([
    ["done", "a 10", /no longer stored/],
    ["failed", "a", /failed/],
    ["cancelled", "a 10", /cancelled/],
  ] as const)("a %s job is not repeated, and gives no result", async ([status, text, error]) => {
    const { id } = await deleter.queue.enqueueNow(db, "invoice", text);
    await (status === "cancelled" ? deleter.admin.cancel(db, id) : deleter.work());
    expect(await deleter.admin.deleteJob(db, id)).toBe("deleted");

    const duplicate = await reader.queue.enqueueNow(db, "invoice", text);
    expect(duplicate).toMatchObject({ id, created: false, status });
    expect(await reader.queue.waitForJob(db, duplicate).catch((e: unknown) => e)).toMatchObject(
      status === "done" ? { code: "JOB_DELETED" } : { status },
    );
    const order = await reader.queue.enqueueNow(db, "order", text);
    await reader.work();
    expect(await reader.queue.waitForJob(db, order)).toMatchObject({
      status: "failed",
      error: expect.stringMatching(error),
    });
    expect(sent).toEqual(status === "done" ? [text] : []);
  });
});

test("a key whose row 0.4.0 has reused reports the new job's outcome and result", async () => {
  const { id } = await previous.queue.enqueueNow(db, "invoice", "a");
  await previous.work();
  await previous.admin.deleteJob(db, id);
  expect(await previous.admin.deleteJob(db, id, { freeKey: true })).toBe("deleted");

  const corrected = await older.queue.enqueueNow(db, "invoice", "a 10");
  await older.work();
  await pool.query("delete from queue_jobs");
  expect((await pool.query("select deleted_outcome from queue_processed_keys")).rows).toEqual([
    { deleted_outcome: "failed" },
  ]);

  const duplicate = await current.queue.enqueueNow(db, "invoice", "a 10");
  expect(duplicate).toMatchObject({ id: corrected.id, created: false, status: "done" });
  const order = await current.queue.enqueueNow(db, "order", "a 10");
  await current.work();
  for (const job of [duplicate, order])
    expect(await current.queue.waitForJob(db, job)).toMatchObject({ result: "a 10" });
  expect(sent).toEqual(["a 10"]);
});
