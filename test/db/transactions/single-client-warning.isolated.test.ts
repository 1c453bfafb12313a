import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const job = defineJob({ payload: z.null() });
const queue = createQueue({ jobs: { parent: job, child: job } });

test("warns once per process of transactions on a single Client, and never on a pool", async () => {
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  const { db } = fixture;
  const enqueue = async (tx: TxOf<typeof db>): Promise<void> =>
    void (await queue.enqueue(tx, "child", null));
  const handlers = defineHandlers(queue, db, {
    parent: ({ commit }) => commit(enqueue),
    child: () => {},
  });
  await db.transaction((tx) => queue.enqueue(tx, "parent", null));
  await drainJobs({ queue, db, handlers });
  expect(await fixture.rows("select from queue_jobs where status = 'done'")).toHaveLength(2);
  expect(warn).not.toHaveBeenCalled();

  for (const client of [new pg.Client(fixture.url), new pg.Client(fixture.url)]) {
    await client.connect();
    await drizzle({ client }).transaction(enqueue);
    await client.end();
  }
  expect(warn.mock.calls).toEqual([[expect.stringContaining("give drizzle() a Pool")]]);
});
