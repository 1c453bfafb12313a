/** `sendNow` commits a message with all its subscribers' jobs or not at all, without a transaction. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS } from "../../support/drivers.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { NEON_HTTP_FIXTURES, openNeonHttp } from "../../support/neon-http.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({ user: z.string(), plan: z.string() });
const byUser = ({ user }: { user: string }) => user;
const queue = createQueue({
  messages: { signedUp: payload, approved: z.string(), filled: payload },
  jobs: {
    welcome: defineJob({ on: "signedUp", payload }),
    bill: defineJob({ on: "signedUp", payload, idempotencyKey: byUser }),
    index: defineJob({
      on: "signedUp",
      payload,
      debounce: { key: byUser, delay: { hours: 1 }, maxDelay: { hours: 2 } },
    }),
    fill: defineJob({ on: "filled", payload, queue: "small" }),
    ask: defineJob({ payload: z.void(), result: z.unknown() }),
  },
  limits: { small: { waiting: { jobs: 1 } } },
});
const ADA = { user: "ada", plan: "pro" };

const fixture = await openFixture();
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

async function stored(): Promise<string[]> {
  const rows = await fixture.rows<{ row: string }>(`
    select name || ' ' || (payload ->> 'plan') as row from queue_jobs
    union all select 'message ' || name from queue_messages order by 1`);
  return rows.map(({ row }) => row);
}

const SIGNED_UP = ["bill pro", "index pro", "message signedUp", "welcome pro"];

const OPENERS = [
  ...DRIVERS.map(({ driver, open }) => ({ driver, open: async (url: string) => open(url) })),
  ...DRIVERS.slice(0, hasPgBouncer() ? 1 : 0).map(({ driver, open }) => ({
    driver: `${driver} behind PgBouncer`,
    async open(url: string) {
      const pooler = await startPgBouncer(url, 5);
      const app = open(pooler.url);
      return { ...app, close: () => app.close().then(() => pooler.stop()) };
    },
  })),
  ...NEON_HTTP_FIXTURES.map((driver) => ({
    driver,
    open: async (url: string) => (await openNeonHttp(driver, url)) as unknown as AppDatabase,
  })),
];

describe.each(OPENERS)("on $driver", ({ open }) => {
  let app: AppDatabase;
  beforeAll(async () => {
    app = await open(fixture.url);
  }, 120_000);
  afterAll(() => app.close());

  test("it reaches a waiting function", async () => {
    const { id } = await queue.enqueueNow(app.db, "ask", undefined);
    const drain = () =>
      drainJobs({
        queue,
        db: fixture.db,
        only: ["ask"],
        handlers: { ask: ({ step }) => step.waitFor("approved", "ada") },
      });
    await drain();
    expect(await queue.sendNow(app.db, "approved", "ada", "Ben")).toEqual({ created: true });
    await drain();
    expect(await fixture.job(id)).toMatchObject({ status: "done", result: "Ben" });
  });

  test("ten concurrent deliveries enqueue each subscriber once", async () => {
    const deliver = () => queue.sendNow(app.db, "signedUp", "ada", ADA, { idempotencyKey: "e1" });
    const results = await Promise.all(Array.from({ length: 10 }, deliver));
    expect(results.filter(({ created }) => created)).toHaveLength(1);
    expect(await stored()).toEqual(SIGNED_UP);
  });

  /** Sends while another transaction has taken the key of `bill`, and then commits that one. */
  async function loseRace(plan: string): Promise<unknown> {
    const [taken, mayCommit] = [createGate(), createGate()];
    const winner = fixture.db.transaction(async (tx) => {
      await queue.enqueue(tx, "bill", { user: "ada", plan });
      taken.open();
      await mayCommit.opened;
    });
    await taken.opened;
    const outcome = queue.sendNow(app.db, "signedUp", "ada", ADA).catch((error: unknown) => error);
    const waiting =
      "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'";
    await waitUntil("the send waits", async () => (await fixture.rows(waiting)).length > 0);
    mayCommit.open();
    await winner;
    return outcome;
  }

  test("after a lost race for a subscriber's key, everything is stored once", async () => {
    expect(await loseRace("pro")).toEqual({ created: true });
    expect(await stored()).toEqual(SIGNED_UP);
  });

  test("after a lost race against another payload, nothing is stored, not even briefly", async () => {
    await fixture.rows(`
      create or replace function refuse() returns trigger language plpgsql as $$ begin raise 'undone later'; end $$;
      create or replace trigger keep before delete on queue_messages for each row execute function refuse()`);
    expect(await loseRace("free")).toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
    expect(await stored()).toEqual(["bill free"]);
  });

  test("a full backlog refuses the message too", async () => {
    await queue.sendNow(app.db, "filled", "ada", ADA);
    await expect(queue.sendNow(app.db, "filled", "ada", ADA)).rejects.toMatchObject({
      code: "BACKLOG_FULL",
    });
    expect(await stored()).toEqual(["fill pro", "message filled"]);
  });
});

test("given a transaction, it rolls back with it", async () => {
  const ended = fixture.db.transaction(async (tx) => {
    await queue.sendNow(tx, "signedUp", "ada", ADA);
    await tx.execute(sql`select 1 / 0`);
  });
  await expect(ended).rejects.toThrow("select 1 / 0");
  expect(await stored()).toEqual([]);
});

test("it needs a database, and send names it", async () => {
  await expect(queue.sendNow("approved" as never, "approved", "ada", "")).rejects.toThrow(
    "sendNow(): db must be a Drizzle database or transaction",
  );
  await expect(queue.send(fixture.db as never, "approved", "ada", "")).rejects.toThrow(
    "or call sendNow(db, …)",
  );
});
