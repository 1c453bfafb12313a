import { describe, expect, onTestFinished, test } from "vitest";
import { drizzleExecutor, type Executor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { createUnblocker } from "../../../src/features/ordering/sql.js";
import { DRIVERS } from "../../support/drivers.js";
import { waitUntil } from "../../support/wait-until.js";
import { queue, useOrderingFixture } from "./fixture.js";

const app = useOrderingFixture();
const NO_CLAIMS = { queueCursors: [], names: ["move"], cursorOffset: 0 };
const KEYS = ["a", "b"].map((key) => ({ queue: "default", key }));

const STATEMENTS = [false, true].flatMap((hasRules) => {
  const { search, unblockKeys } = createUnblocker(tableNames(), hasRules);
  const suffix = hasRules ? "_by_rules" : "";
  return [
    {
      name: `search_heads${suffix}`,
      send: (executor: Executor) => search(executor, { after: null, limit: 10 }, NO_CLAIMS),
    },
    {
      name: `unblock_heads${suffix}`,
      send: (executor: Executor) => unblockKeys(executor, KEYS, NO_CLAIMS),
    },
  ];
});

/** Makes statements wait for a key's lock, so that its owner commits after their snapshot. */
async function waitingForKeys(executor: Executor): Promise<Executor> {
  await app.fixture.rows(
    `create or replace function wait_for_key(int, int) returns boolean language sql
    as 'select pg_advisory_xact_lock($1, $2); select true'`,
  );
  return {
    run(statement) {
      const text = statement.text.replace("pg_catalog.pg_try_advisory_xact_lock", "wait_for_key");
      return executor.run({ ...statement, text });
    },
  };
}

const waitForWaiter = () =>
  waitUntil("the statement has taken its snapshot", async () => {
    const waiters = await app.fixture.rows(
      "select from pg_stat_activity where datname = current_database() and wait_event = 'advisory'",
    );
    return waiters.length === 1;
  });

describe.for(STATEMENTS)("$name", ({ send }) => {
  test.for(DRIVERS)(
    "on $driver unblocks the other keys if a key's first job commits during the statement",
    async ({ open }) => {
      const { db, close } = open(app.fixture.url);
      onTestFinished(close);
      const executor = await waitingForKeys(drizzleExecutor(db));
      const { sent } = await app.fixture.db.transaction(async (tx) => {
        await queue.enqueue(tx, "move", { account: "a", n: 1 });
        await app.move("a", 2);
        await app.fixture.rows(
          "insert into queue_jobs (queue, name, payload, ordering_key, blockers) values ('default', 'move', '{}', 'b', 1)",
        );
        const settled = Promise.allSettled([send(executor)]);
        await waitForWaiter();
        return { sent: settled };
      });
      expect(await sent).toMatchObject([{ value: { unblocked: 1 } }]);
      expect(await app.blockers()).toEqual([0, 1, 0]);
    },
  );

  test.for([
    { code: "23505", tries: 5 },
    { code: "55P03", tries: 1 },
  ])("throws a lasting $code after $tries tries", async ({ code, tries }) => {
    const error = Object.assign(new Error("refused"), { code, severity: "ERROR" });
    let count = 0;
    const run = () => {
      count += 1;
      return Promise.reject(error);
    };
    await expect(send({ run })).rejects.toBe(error);
    expect(count).toBe(tries);
  });
});
