/** With `transform: postgres.camel`, postgres.js renames the result columns of our statements too. */
import { readdirSync, readFileSync } from "node:fs";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../support/drivers.js";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
const camel = DRIVERS.filter(({ driver }) => driver === "postgres.js").map(({ open }) =>
  open(fixture.url),
);
const { db, close } = camel[0] as (typeof camel)[number];
beforeEach(() => fixture.clear());
afterAll(() => close().then(() => fixture.close()));

const queue = createQueue({
  jobs: { answer: defineJob({ payload: z.null(), output: z.string() }) },
  context: { schema: z.object({ tenant: z.string() }), tenant: ({ tenant }) => tenant },
});
const admin = createAdmin({ queue });
const enqueue = () => queue.enqueueNow(db, "answer", null, { context: { tenant: "acme" } });

test.for([
  ["deleteJob", (id: number) => admin.deleteJob(db, id)],
  ["eraseTenant", () => admin.eraseTenant(db, "acme")],
] as const)("%s deletes the job's output", async ([, remove]) => {
  const { id } = await enqueue();
  const handlers = {
    answer: ({ output }: { output: { write(text: string): void } }) => output.write("private"),
  };
  await drainJobs({ queue, db: fixture.db, handlers, timeout: { seconds: 20 } });
  expect(await fixture.rows("select from queue_output")).not.toEqual([]);
  await remove(id);
  expect(await fixture.rows("select from queue_output")).toEqual([]);
});

test("listBacklogs knows that a queue is paused", async () => {
  await enqueue();
  await fixture.rows(
    "update queue_jobs set available_at = now() - interval '1 hour', created_at = now() - interval '1 hour'",
  );
  await admin.pauseQueue(db, "default");
  expect(await admin.listBacklogs(db)).toMatchObject([{ jobs: 1, readyAgeMs: 0 }]);
});

test("the admin's code reads no result column whose name has an underscore", () => {
  const files = readdirSync("src", { recursive: true, encoding: "utf8" })
    .map((path) => path.replaceAll("\\", "/"))
    .filter((path) => /^(admin.*|.*\/admin|row\/installed|.*\/overrides-sql)\.ts$/.test(path));
  const readsOne = (path: string) =>
    /[\w.)\]]\["[a-z]+_[a-z_]+"\]/.test(readFileSync(`src/${path}`, "utf8"));
  expect(files.length).toBeGreaterThan(50);
  expect(files.filter(readsOne)).toEqual([]);
});
