import { once } from "node:events";
import { eq } from "drizzle-orm";
import { bigint, pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob, type Queue } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, expect, test, vi } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { evaluateDocsBlock } from "./evaluate-block.js";

type DrainOptions = Parameters<typeof drainJobs>[0];

interface Recipe {
  readonly queue: Queue;
  readonly handlers: DrainOptions["handlers"];
  readonly start: (id: string) => Promise<number>;
  readonly list: () => Promise<{ id: string; status: string | null; html: string | null }[]>;
}

let fixture: Fixture;
let recipe: Recipe;
const convertToHtml = vi.fn<(id: string, signal: AbortSignal) => Promise<string>>();

beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(`create table documents (
    id text primary key, job_id bigint unique, html text
  )`);
  const library = { createQueue, defineJob, defineHandlers };
  recipe = evaluateDocsBlock(
    "docs/guide/recipes.md",
    "// documents.ts",
    "{ queue, handlers, start, list }",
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
const admin = () => createAdmin({ queue: recipe.queue });
const read = async (id = "a") => (await recipe.list()).find((row) => row.id === id);

test("a double click starts one job, and leaves other documents alone", async () => {
  await fixture.rows("insert into documents (id) values ('b')");
  const [first, second] = await Promise.all([recipe.start("a"), recipe.start("a")]);
  expect(second).toBe(first);
  expect(await read()).toMatchObject({ status: "queued" });
  await drain();
  expect(convertToHtml).toHaveBeenCalledOnce();
  expect(await read()).toMatchObject({ status: "done", html: "<p>" });
  expect(await read("b")).toMatchObject({ status: null, html: null });
});

test("a row follows its job through retries, a failure, a requeue and pruning", async () => {
  convertToHtml.mockRejectedValue(new Error("No ink"));
  const id = await recipe.start("a");
  await drain();
  expect(await read()).toMatchObject({ status: "queued" });
  await drain({ runsScheduled: true });
  expect(await read()).toMatchObject({ status: "failed" });

  convertToHtml.mockImplementation(async () => `while ${(await read())?.status}`);
  await admin().requeue(fixture.db, id);
  await drain();
  expect(await read()).toMatchObject({ status: "done", html: "while running" });
  await admin().deleteJob(fixture.db, id);
  expect(await read()).toMatchObject({ status: null, html: "while running" });
});

test("a job is not requeued once its row has a newer job", async () => {
  const old = await recipe.start("a");
  await admin().cancel(fixture.db, old);
  expect(await read()).toMatchObject({ status: "cancelled" });
  await recipe.start("a");
  await drain();
  convertToHtml.mockResolvedValue("outdated");
  await admin().requeue(fixture.db, old);
  expect((await drain()).done).toEqual([]);
  expect(await read()).toMatchObject({ status: "done", html: "<p>" });
});

test.each([
  { runsAgain: false, status: "cancelled", html: null },
  { runsAgain: true, status: "done", html: "<p>" },
])(
  "a row whose running job is cancelled ends as $status (run again at once: $runsAgain)",
  async ({ runsAgain, ...row }) => {
    const id = await recipe.start("a");
    const begun = createGate();
    convertToHtml.mockImplementationOnce(async (_id, signal) => {
      begun.open();
      await once(signal, "abort");
      return "outdated";
    });
    const drained = drain({ timeout: { seconds: 25 } });
    await begun.opened;
    await admin().cancel(fixture.db, id);
    if (runsAgain) await recipe.start("a");
    // The first drain ends with the cancelled job, which may be before the new one is committed.
    await drained;
    await drain();
    expect(await read()).toMatchObject(row);
  },
);
