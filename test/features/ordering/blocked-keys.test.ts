import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { admin } from "../../admin/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/**
 * Inserts a head job and three blocked jobs that became due `since` ago. `head` is a SET clause for
 * the head, whose id is returned.
 */
async function insertKey(key: string, head: string, since = "10 minutes"): Promise<number> {
  const [first] = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, ordering_key, blockers, available_at)
     select 'payouts', 'payout', '{}', $1, (n > 0)::int, now() - $2::interval
     from generate_series(0, 3) as n order by n returning id::int as id`,
    [key, since],
  );
  await fixture.rows(`update queue_jobs set ${head} where id = $1`, [first?.id]);
  return first?.id ?? 0;
}

test("lists each key's blocking job and the number of waiting jobs, oldest first", async () => {
  const retried = await insertKey(
    "ada",
    "available_at = now() + interval '5 minutes', attempts = 3, last_error = 'Error: closed'",
  );
  const running = await insertKey(
    "bob",
    "status = 'running', lease_until = now() + interval '1 minute', started_at = now() - interval '1 hour'",
  );
  const found = await admin.listBlockedKeys(fixture.db);
  expect(found).toMatchObject([
    {
      queue: "payouts",
      orderingKey: "ada",
      waiting: 3,
      head: {
        id: retried,
        name: "payout",
        status: "queued",
        attempts: 3,
        lastError: "Error: closed",
      },
    },
    { orderingKey: "bob", waiting: 3, head: { id: running, status: "running" } },
  ]);
  expect(Number(found[0]?.head.availableAt)).toBeGreaterThan(Date.now());
  expect(await admin.listBlockedKeys(fixture.db, { limit: 1 })).toHaveLength(1);
});

test("listBlockedKeys omits an ordering key whose first job is due or whose jobs were blocked only briefly", async () => {
  await insertKey("due", "attempts = 0");
  await insertKey(
    "running",
    "status = 'running', lease_until = now() + interval '1 minute', started_at = now() - interval '5 seconds'",
  );
  await insertKey("fresh", "available_at = now() + interval '5 minutes'", "10 seconds");
  expect(await admin.listBlockedKeys(fixture.db)).toEqual([]);
});

test("a job sleeping in a step blocks its key until it wakes", async () => {
  await insertKey("step", "available_at = now() + interval '3 days'");
  const [key] = await admin.listBlockedKeys(fixture.db);
  const days = (Number(key?.head.availableAt) - Date.now()) / 86_400_000;
  expect(days).toBeGreaterThan(2.9);
  expect(days).toBeLessThan(3.1);
});

test.each([{ limit: 0 }, { queue: "a" }])("rejects the invalid options %j", async (options) => {
  await expect(admin.listBlockedKeys(fixture.db, options as never)).rejects.toMatchObject({
    code: "INVALID_OPTION",
  });
});
