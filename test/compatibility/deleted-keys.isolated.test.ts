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

const previous = deploy(await importRelease(PREVIOUS_VERSION));
const current = deploy(currentRelease);

describe.for([
  [`${PREVIOUS_VERSION} reads a key that this release deleted`, current, previous],
  [`this release reads a key that ${PREVIOUS_VERSION} deleted`, previous, current],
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
