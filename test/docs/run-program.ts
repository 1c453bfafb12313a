import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { format } from "node:util";
import { drizzle } from "drizzle-orm/node-postgres";
import { drainJobs } from "drizzle-queue/testing";
import type pg from "pg";
import { afterAll, beforeAll, beforeEach, vi } from "vitest";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { parseFileName, SHARED_FILES } from "./compile.js";
import { type CodeBlock, codeBlocks, type Page, projectFolder, readPage } from "./pages.js";

/** A runnable example from the docs, with its documented output. */
export interface Program {
  /** The source location for failure messages, such as "docs/guide/jobs.md:21". */
  readonly at: string;
  readonly code: string;
  readonly expectedOutput: string;
  /** The files that the example may import, by name. */
  readonly files: Readonly<Record<string, string>>;
}

type DrainOptions = Parameters<typeof drainJobs>[0];

/** Finds a page's runnable examples: each `ts` block followed by a `text` block with its output. */
export function extractPrograms(page: Page): readonly Program[] {
  const blocks = codeBlocks(page);
  const named = blocks.flatMap(({ language, code }): [string, string][] => {
    const name = language === "ts" ? parseFileName(code) : undefined;
    // An excerpt from examples/ is not a whole file.
    return name === undefined || name.startsWith("examples/") ? [] : [[name, code]];
  });
  const files = { ...SHARED_FILES, ...Object.fromEntries(named) };
  return blocks.flatMap((block, index) => {
    const next: CodeBlock | undefined = blocks[index + 1];
    if (block.language !== "ts" || next?.language !== "text") return [];
    return [
      { at: `${page.path}:${block.line}`, code: block.code, expectedOutput: next.code, files },
    ];
  });
}

export const RECIPE_OUTPUT_MARKER = "// A worker with these handlers prints:\n";

/** Parses a program of examples/recipes, whose last comment has its output. */
export function parseRecipe({ path: at, text }: Page): Program {
  const [code = "", output] = text.split(RECIPE_OUTPUT_MARKER);
  if (output === undefined) throw new Error(`${at} does not say what it prints.`);
  return { at, code, expectedOutput: output.replaceAll(/^\/\/ /gm, ""), files: SHARED_FILES };
}

export const readRecipe = (name: string): Program =>
  parseRecipe(readPage(`examples/recipes/${name}.ts`));

/** Sets up a database with the programs' tables for the calling test file. Returns its pool. */
export function useProgramDatabase(): () => pg.Pool {
  let database: TestDatabase;
  const { DATABASE_URL: originalUrl } = process.env;

  beforeAll(async () => {
    database = await createDatabase();
    await database.pool.query(
      `create table products (name text); create table embeddings (id int, vector int[]);
    create table orders (tenant text, id text, payment_number int, primary key (tenant, id));
    create table abandoned_charges (id text primary key);
    create table trials ("user" text primary key, ends_at timestamptz not null)`,
    );
    process.env["DATABASE_URL"] = database.url;
  });

  beforeEach(async () => {
    await database.pool.query(
      "truncate products, trials, queue_jobs, queue_steps, queue_messages, queue_processed_keys restart identity",
    );
  });

  afterAll(async () => {
    const { db } = await import("./fixtures/app.js");
    await db.$client.end();
    await database.drop();
    if (originalUrl === undefined) delete process.env["DATABASE_URL"];
    else process.env["DATABASE_URL"] = originalUrl;
  });

  return () => database.pool;
}

/**
 * Runs an example in this process and returns its output.
 *
 * The example connects to DATABASE_URL. If it exports `queue` and `handlers`, its jobs are run too,
 * including delayed jobs.
 */
export async function runProgram({ code, files }: Program, pool: pg.Pool): Promise<string> {
  // The folder is under fixtures/ so that `../app.js` resolves, and unique to bypass the module
  // cache.
  const folder = join(projectFolder, "test/docs/fixtures", `run-${process.pid}-${++runs}`);
  const printed: string[] = [];
  const log = vi
    .spyOn(console, "log")
    .mockImplementation((...values) => void printed.push(`${format(...values)}\n`));
  mkdirSync(folder);
  try {
    for (const [name, text] of Object.entries({ ...files, "program.ts": code }))
      writeFileSync(join(folder, name), text);
    const { queue, handlers } = (await import(join(folder, "program.ts"))) as Partial<DrainOptions>;
    if (queue !== undefined && handlers !== undefined) {
      const options = { queue, handlers, db: drizzle(pool), concurrency: 10, runsScheduled: true };
      await drainJobs({ ...options, timeout: { seconds: 10 } });
    }
  } finally {
    log.mockRestore();
    rmSync(folder, { recursive: true });
  }
  return printed.join("");
}

let runs = 0;
