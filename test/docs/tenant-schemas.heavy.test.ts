import { randomUUID } from "node:crypto";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, FailJob, failedJob, type TxOf } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import {
  createApp,
  enterSchema,
  letters,
  queue as recipeQueue,
} from "../../examples/shards/tenant-schemas.js";
import { type AppDatabase, DRIVERS } from "../support/drivers.js";
import { type Fixture, openFixture } from "../support/fixture.js";

const LONGEST_TENANT = "x".repeat(63 - "tenant_".length);
const TENANTS = ["acme", "Acme", `o'b"r, public`, LONGEST_TENANT];
/** `public` has the tenants' tables too, to catch any query that falls through to it. */
const SCHEMAS = ["public", ...TENANTS.map((tenant) => `tenant_${tenant}`)];

type Tx = TxOf<AppDatabase["db"]>;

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
  let recipe: ReturnType<typeof createApp>;
  beforeEach(() => {
    // With one connection, all tenants share its settings and prepared statements.
    app = open(fixture.url, { max: 1 });
    recipe = createApp(app.db, { instrumentation: fixture.spy.listener });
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
    await recipeQueue.enqueueNow(app.db, "welcome", { userId: randomUUID() }, options);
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
      beforeCommit: (tx, { context }) => enterSchema(tx, context.tenant),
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
