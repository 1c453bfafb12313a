/** The check for due work omits the fragments whose probes are false. That changes no answer. */
import { hash } from "node:crypto";
import fc from "fast-check";
import { afterAll, expect, test } from "vitest";
import type { Executor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { MORE_JOBS, type NextDueFragment, type Probe } from "../../src/engine/next-due.js";
import {
  createNextDueQuery,
  type NextDueOptions,
  nextDueSqlFragments,
} from "../../src/worker/find-next-due.js";
import { createDatabase } from "../support/database.js";
import { createCompleteDueQuery } from "../support/worker-statements.js";
import { randomTables } from "./random-tables.js";

const database = await createDatabase();
const client = await database.pool.connect();
await client.query("set plan_cache_mode = force_generic_plan");
afterAll(async () => {
  client.release();
  await database.drop();
});

const PLAIN_APP: NextDueOptions = {
  queues: ["a", "b"],
  names: ["x", "y"],
  limits: [],
  usesKeyHoldOrSequence: false,
  hasMessages: false,
  unreadableTo: () => [],
};
const FULL_APP: NextDueOptions = {
  ...PLAIN_APP,
  limits: [{ queue: "a", running: 1, starts: 1, perMs: 600_000 }],
  usesKeyHoldOrSequence: true,
  hasMessages: true,
  namesWithDeadline: [
    ["start_by", ["x"]],
    ["finish_by", ["x"]],
  ],
  cancelsRunningNames: { x: "x" },
  schedules: { hourly: { cron: "0 * * * *" } },
};
const PER_KEY_APP: NextDueOptions = {
  ...FULL_APP,
  limits: [{ queue: "a", running: 1_000, starts: null, perMs: null, perKey: 1 }],
};

interface Sabotage {
  readonly fragment?: (fragment: NextDueFragment) => NextDueFragment;
  readonly sql?: (text: string) => string;
}

/** Stops the clock at the start of the transaction, so that two queries can be compared. */
const createExecutor = (edit = (text: string) => text): Executor => ({
  async run(statement) {
    const text = edit(statement.text.replaceAll("statement_timestamp()", "now()"));
    return (await client.query({ name: hash("md5", text), text, values: [...statement.values] }))
      .rows;
  },
});

function givesCompleteAnswers({ fragment = (each) => each, sql }: Sabotage = {}) {
  // Each query lives through many tables, since it starts with the fragments that it last needed.
  const apps = [PLAIN_APP, FULL_APP, PER_KEY_APP].map((app) => ({
    probed: createNextDueQuery(tableNames(), app, nextDueSqlFragments(app).map(fragment)),
    complete: createCompleteDueQuery(app),
  }));
  return fc.asyncProperty(
    randomTables,
    fc.constantFrom(...apps),
    fc.constantFrom("quick", "full"),
    fc.constantFrom(["x", "y"], ["x"]),
    async (setup, { probed, complete }, depth, names) => {
      try {
        await client.query(`begin; ${setup}`);
        const { idleTasks, ...answer } = await probed(createExecutor(sql), depth, names);
        expect(await complete(createExecutor(), depth, names)).toMatchObject(answer);
        // Without job names no job is due, so the check lists every task that has work.
        const { tasks } = await complete(createExecutor(), "full", []);
        expect(idleTasks.filter((task) => tasks.includes(task))).toEqual([]);
      } finally {
        await client.query("rollback");
      }
    },
  );
}

test("the check gives the answers of its complete form on random tables", async () => {
  expect.hasAssertions();
  await fc.assert(givesCompleteAnswers(), { numRuns: 300, unbiased: true });
});

const falsify = ({ name }: Probe, condition: string): Sabotage => ({
  fragment: (each) =>
    each.probe?.name === name ? { ...each, probe: { ...each.probe, [condition]: "false" } } : each,
});

const PROBES = new Set(nextDueSqlFragments(FULL_APP).flatMap(({ probe }) => probe ?? []));

test.each<[string, Sabotage]>([
  ...[...PROBES].flatMap((probe) =>
    Object.keys(probe)
      .filter((key) => key !== "name")
      .map((key): [string, Sabotage] => [`${probe.name}.${key}`, falsify(probe, key)]),
  ),
  [MORE_JOBS, { sql: (text) => text.replace(` as needs_${MORE_JOBS}`, " and false$&") }],
])("that comparison fails if the probe %s is false", async (_, sabotage) => {
  const options = { seed: 1, numRuns: 300, unbiased: true, endOnFailure: true };
  const { errorInstance } = await fc.check(givesCompleteAnswers(sabotage), options);
  // The fragment for limit keys cannot even run without that for queue limits.
  expect(String(errorInstance)).toMatch(/^AssertionError|"queue_limit" does not exist/);
});
