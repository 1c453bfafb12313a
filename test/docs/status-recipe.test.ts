import { eq } from "drizzle-orm";
import { bigint, pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob, FailJob, type Queue } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, expect, test, vi } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { evaluateDocsBlock } from "./evaluate-block.js";

type DrainOptions = Parameters<typeof drainJobs>[0];

interface Recipe {
  readonly queue: Queue;
  readonly handlers: DrainOptions["handlers"];
  readonly start: (id: string) => Promise<number>;
  readonly cancel: (jobId: number) => Promise<void>;
}

let fixture: Fixture;
let recipe: Recipe;
const convertToHtml = vi.fn<(id: string, signal: AbortSignal) => Promise<string>>();

beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(`create table documents (
    id text primary key, job_id bigint unique, status text not null default 'new', html text
  )`);
  const library = { createQueue, defineJob, createAdmin, defineHandlers };
  recipe = evaluateDocsBlock(
    "docs/guide/recipes.md",
    "// documents.ts",
    "{ queue, handlers, start, cancel }",
    { ...library, eq, bigint, pgTable, text, z, db: fixture.db, convertToHtml },
  ) as Recipe;
});
beforeEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from documents");
  await fixture.rows("insert into documents (id) values ('a')");
  convertToHtml.mockReset().mockResolvedValue("<p>");
});
afterAll(() => fixture.close());

const drain = (options: Partial<DrainOptions> = {}) =>
  drainJobs({ queue: recipe.queue, handlers: recipe.handlers, db: fixture.db, ...options });
const requeue = (id: number) => createAdmin({ queue: recipe.queue }).requeue(fixture.db, id);
const statuses = async (): Promise<string[]> =>
  (await fixture.rows<{ status: string }>("select status from documents order by id")).map(
    ({ status }) => status,
  );

/** Runs the conversions and holds their follow-ups back, so that those come late. */
const convertOnly = () => drain({ only: ["convert"] });

test("ten documents that are cancelled while waiting, and run again, all end as done", async () => {
  await fixture.rows("insert into documents (id) select generate_series(1, 9)");
  for (const id of "a123456789") await recipe.cancel(await recipe.start(id));
  expect(await statuses()).toEqual(Array(10).fill("cancelled"));
  for (const id of "a123456789") await recipe.start(id);
  await convertOnly();

  expect((await drain()).done).toMatchObject(Array(10).fill({ name: "convertEnded" }));
  expect(await statuses()).toEqual(Array(10).fill("done"));
});

test("a double click starts one job, and leaves other documents alone", async () => {
  await fixture.rows("insert into documents (id) values ('b')");
  const [first, second] = await Promise.all([recipe.start("a"), recipe.start("a")]);
  expect(second).toBe(first);
  expect(await statuses()).toEqual(["queued", "new"]);
  await drain();
  expect(convertToHtml).toHaveBeenCalledOnce();
  expect(await statuses()).toEqual(["done", "new"]);
});

test("a row is running until its job's last attempt has failed, and done after a requeue", async () => {
  convertToHtml.mockRejectedValue(new Error("No ink"));
  const id = await recipe.start("a");
  await drain();
  expect(await statuses()).toEqual(["running"]);
  await drain({ runsScheduled: true });
  expect(await statuses()).toEqual(["failed"]);

  convertToHtml.mockImplementation(async () => (await statuses()).join());
  await requeue(id);
  await drain();
  expect(await fixture.rows("select status, html from documents")).toEqual([
    { status: "done", html: "running" },
  ]);
});

test("a failure's late follow-up does not overwrite the success of the requeued job", async () => {
  convertToHtml.mockRejectedValueOnce(new FailJob("No ink"));
  const id = await recipe.start("a");
  await convertOnly();
  await requeue(id);
  await convertOnly();

  expect((await drain()).done).toMatchObject([{ name: "convertEnded" }]);
  expect(await statuses()).toEqual(["done"]);
});

test("a requeued job does no work once its row has a newer job", async () => {
  const old = await recipe.start("a");
  await recipe.cancel(old);
  await recipe.start("a");
  await requeue(old);
  await drain();
  expect(convertToHtml).toHaveBeenCalledOnce();
  expect(await statuses()).toEqual(["done"]);
});

test.each([
  { runsAgain: false, status: "cancelled", html: null },
  { runsAgain: true, status: "done", html: "<p>" },
])(
  "a row whose running job is cancelled ends as $status (run again at once: $runsAgain)",
  async ({ runsAgain, ...row }) => {
    const id = await recipe.start("a");
    convertToHtml.mockImplementationOnce(async (_id, signal) => {
      await recipe.cancel(id);
      if (runsAgain) await recipe.start("a");
      await vi.waitUntil(() => signal.aborted, { timeout: 20_000 });
      return "outdated";
    });
    await drain({ timeout: { seconds: 25 } });
    expect(await fixture.rows("select status, html from documents")).toEqual([row]);
  },
);

test.each([
  { attempts: 1, status: "done" },
  { attempts: 10, status: "failed" },
])("a crash in attempt $attempts of 10 leaves the row $status", async ({ attempts, status }) => {
  await recipe.start("a");
  await fixture.rows("update documents set status = 'running'");
  await fixture.rows(
    `update queue_jobs set status = 'running', attempts = $1, lease_version = $1::int, locked_by = 'dead',
       started_at = now() - interval '2 minutes', lease_until = now() - interval '1 minute'`,
    [attempts],
  );
  await drain({ runsScheduled: true });
  expect(await statuses()).toEqual([status]);
});
