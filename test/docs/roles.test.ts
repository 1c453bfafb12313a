/** What docs/reference/roles.md says about a race of `enqueueMany` under the `enqueue` role. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { roleGrantsSql } from "../../src/db/grants/roles.js";
import { openFixture } from "../support/fixture.js";
import { dropRoles } from "../support/roles.js";
import { waitUntil } from "../support/wait-until.js";

const queue = createQueue({ jobs: { mail: defineJob({ payload: z.string() }) } });
const fixture = await openFixture();
const role = `${fixture.name}_enqueue`;

beforeAll(async () => {
  await fixture.pool.query(`create role ${role}; ${roleGrantsSql(queue.tables, "enqueue", role)}`);
});
afterEach(() => fixture.clear());
afterAll(async () => {
  await fixture.close();
  await dropRoles(role);
});

const WAITING =
  "select from pg_stat_activity where datname = current_database() and wait_event = 'transactionid'";

/** Enqueues two jobs, while another transaction has the key of one with the payload "first". */
async function loseRace(payload: string): Promise<unknown> {
  const options = { idempotencyKey: "shared" };
  const { loser } = await fixture.db.transaction(async (winner) => {
    await queue.enqueueMany(winner, [{ name: "mail", payload: "first", options }]);
    const blocked = fixture.db
      .transaction(async (tx) => {
        await tx.execute(sql.raw(`set local role ${role}`));
        return queue.enqueueMany(tx, [
          { name: "mail", payload, options },
          { name: "mail", payload: "other" },
        ]);
      })
      .catch((error: unknown) => error);
    await waitUntil(
      "the second enqueue waits",
      async () => (await fixture.rows(WAITING)).length > 0,
    );
    return { loser: blocked };
  });
  return loser;
}

test("with equal payloads, both transactions commit", async () => {
  expect(await loseRace("first")).toMatchObject([{ created: false }, { created: true }]);
  expect(await fixture.rows("select from queue_jobs")).toHaveLength(2);
});

test("with different payloads, the loser is rolled back with 42501", async () => {
  expect(await loseRace("second")).toMatchObject({ cause: { code: "42501" } });
  expect(await fixture.rows("select payload from queue_jobs")).toEqual([{ payload: "first" }]);
});
