import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor, type Executor } from "../../src/db/executor.js";
import { insertOrFindMany } from "../../src/enqueue/insert-many.js";
import { insertOrFind } from "../../src/enqueue/insert-one.js";
import { prepareJob } from "../../src/enqueue/prepare-job.js";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: { keyed: defineJob({ payload: z.string(), idempotencyKey: (key) => key }) },
});
const admin = createAdmin({ queue });

test.for(["one", "many"])("%s: only a processed key costs more statements", async (key) => {
  const job = prepareJob(queue, "keyed", key);
  const executor = drizzleExecutor(fixture.db);
  async function enqueue() {
    const readsCatalog: boolean[] = [];
    const spy: Executor = {
      ...executor,
      run(statement) {
        readsCatalog.push(JSON.stringify(statement).includes("deleted_outcome"));
        return executor.run(statement);
      },
    };
    const [result] =
      key === "one"
        ? [await insertOrFind(spy, queue.tables, job, undefined)]
        : await insertOrFindMany(spy, queue.tables, [job]);
    return { id: result?.id ?? 0, status: result?.status, readsCatalog };
  }
  const { id, readsCatalog } = await enqueue();
  expect(readsCatalog).toEqual([false]);
  await admin.cancel(fixture.db, id);
  expect(await enqueue()).toEqual({ id, status: "cancelled", readsCatalog: [false] });
  await admin.deleteJob(fixture.db, id);
  expect(await enqueue()).toEqual({ id, status: "cancelled", readsCatalog: [false, true, true] });
});
