import fc from "fast-check";
import { afterAll, beforeAll, expect, test } from "vitest";
import { type ClaimsFixture, openClaimsFixture } from "../queries/claims-fixture.js";
import type { TestDatabase } from "../support/database.js";

let database: TestDatabase;
let claimAny: ClaimsFixture["claim"];

beforeAll(async () => {
  ({ database, claim: claimAny } = await openClaimsFixture());
});
afterAll(() => database.drop());

const run = (text: string, values: unknown[] = []) => database.pool.query(text, values);

const KEYS = ["a", "b", "c", "d"];
const PER_KEY = 2;
const RUNNING = 5;

const key = fc.constantFrom(...KEYS);
const commands = fc.array(
  fc.oneof(
    fc.record({
      what: fc.constant("enqueue" as const),
      key,
      count: fc.integer({ min: 1, max: 6 }),
      priority: fc.constantFrom(5, 5, 1),
      isLate: fc.constantFrom(false, false, true),
    }),
    fc.record({ what: fc.constant("claim" as const), free: fc.integer({ min: 1, max: 6 }) }),
    fc.record({ what: fc.constant("end" as const), nth: fc.nat({ max: 5 }) }),
    fc.record({ what: fc.constant("retry" as const), nth: fc.nat({ max: 5 }) }),
    // The worker is gone, and its lease has run out a while ago.
    fc.record({ what: fc.constant("crash" as const), nth: fc.nat({ max: 5 }) }),
  ),
  { maxLength: 40, size: "max" },
);

type Command = typeof commands extends fc.Arbitrary<(infer C)[]> ? C : never;

const claim = (free: number) =>
  claimAny({
    free,
    scan: { reachMs: null, exclusive: false, suspectedCrashers: 1 },
    limit: { queue: "default", running: RUNNING, starts: null, perMs: null, perKey: PER_KEY },
  });

const ofRunning = (nth: string) =>
  `id = (select id from queue_jobs where lease_until > now() order by id offset ${nth} limit 1)`;

async function obey(command: Command): Promise<unknown> {
  switch (command.what) {
    case "enqueue":
      return run(
        `insert into queue_jobs (queue, name, payload, fair_key, priority, max_attempts, line_checked_at, available_at)
         select 'default', 'report', '{}', $1, $2, 1000, statement_timestamp(), (statement_timestamp() + $3 * interval '1 second')
         from generate_series(1, $4)`,
        [command.key, command.priority, command.isLate ? 0.001 : 0, command.count],
      );
    case "claim":
      return claim(command.free);
    case "end":
      return run(
        `update queue_jobs set status = 'done', outcome = 'done', finished_at = now(), lease_until = null where ${ofRunning("$1")}`,
        [command.nth],
      );
    case "retry":
      return run(
        `update queue_jobs set status = 'queued', lease_until = null where ${ofRunning("$1")}`,
        [command.nth],
      );
    case "crash":
      return run(
        `update queue_jobs set lease_until = now() - interval '5 seconds' where ${ofRunning("$1")}`,
        [command.nth],
      );
  }
}

/** How many jobs run under a valid lease: the most of one key, and all. */
async function running(): Promise<{ most: number; all: number }> {
  const { rows } =
    await run(`select coalesce(max(number), 0)::int as most, coalesce(sum(number), 0)::int as all
    from (select count(*) as number from queue_jobs where lease_until > now() group by fair_key) as key`);
  return rows[0] as { most: number; all: number };
}

test("whatever is enqueued, claimed, ended and lost, no key has more places than it may, and each has its turn", async () => {
  await fc.assert(
    fc.asyncProperty(commands, async (list) => {
      await run("truncate queue_jobs, queue_limits restart identity");
      await run("insert into queue_limits (queue) values ('default')");
      for (const command of list) {
        await obey(command);
        const { most, all } = await running();
        expect(most).toBeLessThanOrEqual(PER_KEY);
        expect(all).toBeLessThanOrEqual(RUNNING);
      }
      // What is left of each key is done, though one of them never runs out of jobs.
      await obey({ what: "enqueue", key: "a", count: 100, priority: 5, isLate: false });
      const left = `select from queue_jobs where finished_at is null and fair_key <> 'a'`;
      for (let turn = 0; (await run(left)).rowCount !== 0; turn += 1) {
        expect(turn).toBeLessThan(200);
        await claim(1);
        await run(
          "update queue_jobs set status = 'done', outcome = 'done', finished_at = now(), lease_until = null where lease_until > now()",
        );
      }
    }),
    { numRuns: Number(process.env["MODEL_RUNS"] ?? 25) },
  );
}, 120_000);
