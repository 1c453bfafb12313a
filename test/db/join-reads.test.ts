import { afterAll, describe, expect, onTestFinished, test } from "vitest";
import { drizzleExecutor, type Executor, type Statement } from "../../src/db/executor.js";
import { joinReads } from "../../src/db/statements/join-reads.js";
import { serverStatement } from "../../src/db/statements/statement.js";
import { DRIVERS } from "../support/drivers.js";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const COUNT_DOWN = serverStatement(
  "count_down",
  "select n, $label::text as label, n > 1 as flag, null::text as nothing from generate_series(1, $count::int) as n order by n desc",
);
const DIVIDE = serverStatement("divide", "select 1 / $divisor::int as quotient");
const DOLLARS: Statement = { name: "dollars", text: `select '$1' as "$2"`, values: [] };

function record(executor: Executor): { readonly joined: Executor; readonly sent: Statement[] } {
  const sent: Statement[] = [];
  const run: Executor["run"] = (statement) => {
    sent.push(statement);
    return executor.run(statement);
  };
  return { joined: joinReads({ run }), sent };
}

describe.each(DRIVERS)("on $driver", (driver) => {
  test("reads that wait together get their own rows from one statement", async () => {
    const app = driver.open(fixture.url);
    onTestFinished(() => app.close());
    const plain = drizzleExecutor(app.db);
    const reads = [
      COUNT_DOWN({ label: `"a" $1 ü`, count: 3 }),
      COUNT_DOWN({ label: "none", count: 0 }),
      DOLLARS,
      DIVIDE({ divisor: 1 }),
    ];
    const { joined, sent } = record(plain);
    const results = await Promise.all(reads.map((read) => joined.run(read)));
    for (const [nth, read] of reads.entries())
      expect(results[nth]).toEqual([...(await plain.run(read))]);
    expect(sent).toHaveLength(1);
  });
});

test("readers of several steps share each round trip, and an equal statement runs once", async () => {
  const { joined, sent } = record(drizzleExecutor(fixture.db));
  const read = async (label: string): Promise<void> => {
    for (const count of [1, 2, 1]) await joined.run(COUNT_DOWN({ label, count }));
  };
  await Promise.all([read("a"), read("b"), read("a")]);
  expect(sent.map(({ values }) => values.join())).toEqual(["a,1,b,1", "a,2,b,2"]);
});

test("nothing is sent after a failure", async () => {
  const { joined, sent } = record(drizzleExecutor(fixture.db));
  const together = [0, 1].map((divisor) => joined.run(DIVIDE({ divisor })));
  const settled = await Promise.allSettled(together);
  expect(settled.map(({ status }) => status)).toEqual(["rejected", "rejected"]);
  await expect(joined.run(DIVIDE({ divisor: 2 }))).rejects.toThrow("division by zero");
  expect(sent).toHaveLength(1);
});
