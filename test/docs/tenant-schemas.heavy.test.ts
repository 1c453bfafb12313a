import { randomUUID } from "node:crypto";
import { eq, sql } from "drizzle-orm";
import { pgTable, text, uuid } from "drizzle-orm/pg-core";
import { createQueue, defineJob, FailJob, failedJob, type TxOf } from "drizzle-queue";
import { createWorker, type Worker } from "drizzle-queue/worker";
import { transformSync } from "esbuild";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS } from "../support/drivers.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { codeBlocks, readPage } from "./pages.js";

const users = pgTable("users", { id: uuid("id"), name: text("name") });
const letters = pgTable("letters", { userId: uuid("user_id"), body: text("body") });

const LONGEST_TENANT = "x".repeat(63 - "tenant_".length);
const TENANTS = ["acme", "Acme", `o'b"r, public`, LONGEST_TENANT];
/** `public` has the tenants' tables too, to catch any query that falls through to it. */
const SCHEMAS = ["public", ...TENANTS.map((tenant) => `tenant_${tenant}`)];

type Tx = TxOf<AppDatabase["db"]>;
interface Recipe {
  readonly enterSchema: (tx: Tx, tenant: string) => Promise<void>;
  readonly queue: {
    enqueueNow(db: unknown, name: string, payload: object, options: object): Promise<unknown>;
  };
  readonly worker: Worker;
  readonly signUp: (tenant: string, user: { id: string; name: string }) => Promise<unknown>;
}

/** Evaluates the manual's code on `db`. */
function loadRecipe(db: AppDatabase["db"]): Recipe {
  const block = codeBlocks(readPage("docs/reference/sharding.md")).find(({ code }) =>
    code.includes("enterSchema"),
  );
  const source = block?.code.replaceAll(/^import .*$|^export /gm, "") ?? "";
  const body = `${transformSync(source, { loader: "ts" }).code}; return { enterSchema, queue, worker, signUp };`;
  const observed = (options: never): Worker =>
    createWorker({ ...Object(options), instrumentation: fixture.spy.listener });
  const bindings = { db, sql, eq, z, users, letters, createQueue, defineJob };
  // oxlint-disable-next-line typescript/no-implied-eval -- The manual's own text is what is tested.
  const evaluate = new Function("createWorker", ...Object.keys(bindings), body);
  return evaluate(observed, ...Object.values(bindings));
}

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  for (const schema of SCHEMAS.map(pg.escapeIdentifier))
    await fixture.pool.query(`create schema if not exists ${schema};
      create table ${schema}.users (id uuid, name text);
      create table ${schema}.letters (user_id uuid, body text)`);
  await fixture.pool.query(
    "create schema tenant_empty; create table tenant_empty.users (like users)",
  );
});
afterAll(() => fixture.close());

/** Removes and returns the letters of each schema, in the order of `SCHEMAS`. */
const takeLetters = (): Promise<string[][]> =>
  Promise.all(
    SCHEMAS.map(async (schema) => {
      const query = `delete from ${pg.escapeIdentifier(schema)}.letters returning body`;
      return (await fixture.rows<{ body: string }>(query)).map(({ body }) => body).sort();
    }),
  );
const unfinishedJobs = () => fixture.rows("select from queue_jobs where outcome is null");

describe.each(DRIVERS)("one queue for many tenant schemas on $driver", ({ open }) => {
  let app: AppDatabase;
  let recipe: Recipe;
  beforeEach(() => {
    // With one connection, all tenants share its settings and prepared statements.
    app = open(fixture.url, { max: 1 });
    recipe = loadRecipe(app.db);
  });
  afterEach(async () => {
    await app.close();
    await fixture.clear();
  });
  const searchPath = () =>
    app.db.select({ path: sql`current_setting('search_path')` }).from(sql`(select) as one`);

  test("each job reads and writes its tenant's schema, and leaves the connection as it was", async () => {
    const before = await searchPath();
    await using worker = recipe.worker;
    await worker.start();
    // PostgreSQL may switch to a generic plan after five executions.
    const rounds = 7;
    for (let round = 0; round < rounds; round++)
      for (const tenant of TENANTS) await recipe.signUp(tenant, { id: randomUUID(), name: tenant });
    await expect.poll(unfinishedJobs).toEqual([]);
    const expected = TENANTS.map((tenant) => Array(rounds).fill(`Welcome, ${tenant}`));
    expect(await takeLetters()).toEqual([[], ...expected]);
    expect(await searchPath()).toEqual(before);
  });

  test.each([
    ["gone", "has no schema"],
    [`${LONGEST_TENANT}y`, "has no schema"],
    ["empty", 'relation "letters" does not exist'],
  ])("a job of the tenant %s, which lacks the tables, writes nothing", async (tenant, message) => {
    const before = await searchPath();
    const options = { context: { tenant }, maxAttempts: 1 };
    await recipe.queue.enqueueNow(app.db, "welcome", { userId: randomUUID() }, options);
    await using worker = recipe.worker;
    await worker.start();
    expect((await fixture.spy.next("job.failed")).error.message).toContain(message);
    expect((await takeLetters()).flat()).toEqual([]);
    expect(await searchPath()).toEqual(before);
  });

  test("steps, children, batches, follow-ups and prepared queries use the job's schema", async () => {
    const none = z.void();
    const queue = createQueue({
      jobs: {
        parent: defineJob({ payload: none, whenFailed: "cleanUp" }),
        child: defineJob({ payload: none, idempotencyKey: () => "once" }),
        batched: defineJob({ payload: none }),
        cleanUp: defineJob({ payload: failedJob(none) }),
      },
      context: { schema: z.object({ tenant: z.string() }), tenant: ({ tenant }) => tenant },
    });
    const write = async (tx: Tx, body: string): Promise<void> => {
      const insert = tx.insert(letters).values({ body: sql.placeholder("body") });
      await insert.prepare("write_letter").execute({ body });
    };
    await using worker = createWorker({
      queue,
      db: app.db,
      instrumentation: fixture.spy.listener,
      beforeCommit: (tx, { context }) => recipe.enterSchema(tx, context.tenant),
      handlers: {
        async parent({ step, context }) {
          await step.commit("write", async (tx) => {
            await write(tx, `step ${context.tenant}`);
          });
          await step.job("child", undefined);
          throw new FailJob("To start the follow-up.");
        },
        child: ({ commit, context }) => commit((tx) => write(tx, `child ${context.tenant}`)),
        batched: {
          batch: { max: 10 },
          run: ({ commit, context }) => commit((tx) => write(tx, `batch ${context.tenant}`)),
        },
        cleanUp: ({ commit, context }) => commit((tx) => write(tx, `follow-up ${context.tenant}`)),
      },
    });
    for (const tenant of TENANTS)
      for (const name of ["parent", "batched"] as const)
        await queue.enqueueNow(app.db, name, undefined, { context: { tenant } });
    await worker.start();
    await expect.poll(unfinishedJobs).toEqual([]);
    const kinds = ["batch", "child", "follow-up", "step"];
    const expected = TENANTS.map((tenant) => kinds.map((kind) => `${kind} ${tenant}`));
    expect(await takeLetters()).toEqual([[], ...expected]);
  });
});
