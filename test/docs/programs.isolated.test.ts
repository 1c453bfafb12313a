import process from "node:process";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { readPages } from "./pages.js";
import { extractPrograms, runProgram } from "./run-program.js";

const programs = readPages().flatMap(extractPrograms);
let database: TestDatabase;

beforeAll(async () => {
  database = await createDatabase();
  await database.pool.query(
    "create table products (name text); create table embeddings (id int, vector int[])",
  );
  process.env["DATABASE_URL"] = database.url;
});

beforeEach(async () => {
  await database.pool.query(
    "truncate queue_jobs, queue_steps, queue_messages, queue_processed_keys restart identity",
  );
});

afterAll(async () => {
  const { db } = await import("./fixtures/app.js");
  await db.$client.end();
  await database.drop();
});

test.each(programs)(
  "the documentation example at $at prints the output shown with it",
  async (program) => {
    expect(await runProgram(program, database.pool)).toBe(program.expectedOutput);
  },
);

test("the runner for docs examples returns a program's actual output, not its documented output", async () => {
  const code = `
    import { createQueue, defineJob, defineJobs } from "drizzle-queue";
    import { z } from "zod";
    import { db } from "./db.js";
    export const queue = createQueue({ jobs: defineJobs({ greet: defineJob({ payload: z.string() }) }) });
    export const handlers = { greet: ({ payload }) => console.log("Hello", payload) };
    await queue.enqueueNow(db, "greet", "Ada", { delayMs: 60_000 });
    console.log("enqueued");`;
  const page = {
    path: "page.md",
    text: `\`\`\`ts${code}\n\`\`\`\n\n\`\`\`text\nHello Ben\n\`\`\`\n`,
  };
  const [program, ...others] = extractPrograms(page);
  if (program === undefined) throw new Error("It has no program.");
  expect(others).toEqual([]);
  expect(program.expectedOutput).toBe("Hello Ben\n");
  expect(await runProgram(program, database.pool)).toBe("enqueued\nHello Ada\n");
});
