import { afterAll, expect, test } from "vitest";
import type { Executor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { findSharedWork } from "../../src/feature-admin/shared-work.js";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const DEFAULT_JIT_ABOVE_COST = 100_000;

test("the search for shared work, which an erasure repeats for each page, is never compiled", async () => {
  const costs: number[] = [];
  const executor: Executor = {
    async run({ text, values }) {
      const { rows } = await fixture.pool.query(`explain (format json) ${text}`, [...values]);
      costs.push(rows[0]["QUERY PLAN"][0].Plan["Total Cost"]);
      return [];
    },
  };
  const ids = Array.from({ length: 2_000 }, (_, index) => index + 1);
  await findSharedWork(executor, { tables: tableNames(), jobs: {} }, ids);
  expect(costs).toHaveLength(1);
  expect(costs[0]).toBeLessThan(DEFAULT_JIT_ABOVE_COST / 2);
});
