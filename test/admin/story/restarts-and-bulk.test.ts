import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const { db } = fixture;
const backoff = () => ({ milliseconds: 1 });
const queue = createQueue({ jobs: { order: defineJob({ payload: z.number(), backoff }) } });
const admin = createAdmin({ queue });

test("a step of an earlier round is history, and no requeue starts from it", async () => {
  let tries = 0;
  const handlers = defineHandlers(queue, db, {
    async order({ step, payload: round }) {
      await step(`page-${round}`, () => (tries++ === 0 ? Promise.reject(new Error("Blip.")) : 1));
      if (round === 1) await step.restart(2);
      await step("charge", () => Promise.reject(new FailJob("Declined.")));
    },
  });
  const { id } = await queue.enqueueNow(db, "order", 1);
  await using worker = createWorker({ queue, db, handlers, pollInterval: { milliseconds: 20 } });
  await worker.start();
  await expect.poll(() => fixture.job(id)).toMatchObject({ status: "failed" });

  const { output } = await runInProcess(["job", String(id)], fixture.url);
  expect(output).toMatch(/Attempt 1, in page-1 .*\n.*page-2 .*done.*\n.*charge .*failed/);
  expect(await admin.requeue(db, id, { from: "page-1" })).toBe("no_such_step");
});

test("a bulk requeue from a step reads only the stories that it needs", async () => {
  const at = new Date().toISOString();
  const errors = {
    threw: { attempt: 1, at, step: "charge" },
    hung: { attempt: 1, at, unfinishedSteps: [{ name: "charge", ranMs: [9, 0] }] },
    earlier: { attempt: 1, at, step: "quote" },
  };
  const requeue = async (count: number) => {
    const rows = await fixture.rows<{ id: number }>(
      `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, error_history)
       select 'default', 'order', '1', 'failed', 'failed', now(), jsonb_build_array(error)
       from unnest($1::jsonb[]) as error returning id::int`,
      [
        [
          errors.hung,
          ...Array.from({ length: count }, () => [errors.threw, errors.earlier]).flat(),
        ],
      ],
    );
    let sent = 0;
    const counted = drizzle(fixture.pool, { logger: { logQuery: () => void sent++ } });
    const results = await admin.requeueMany(
      counted,
      rows.map(({ id }) => id),
      { from: "charge" },
    );
    expect(results.filter(({ answer }) => answer === "requeued")).toHaveLength(count + 1);
    return sent;
  };
  expect(await requeue(50)).toBe(await requeue(10));
});
