import { setImmediate } from "node:timers/promises";
import { expect, test } from "vitest";
import { GRAPHILE, OURS } from "../../tools/bench/app-entries.js";
import { interleave } from "../../tools/bench/benchmark.js";
import {
  behindProxy,
  DIRECT_SETUPS,
  entriesOf,
  NODE_POSTGRES,
  onSetup,
  pair,
  roundsByEntry,
} from "../../tools/bench/setups.js";

test.each([
  ["two items alternate", ["a", "b"], 7, ".ab.ba.ab.ba.ab.ba.ab"],
  ["every pair alternates", ["a", "b", "c"], 3, ".abc.cba.abc"],
  [
    "an item leaves after its rounds",
    ["a", "b", "c"],
    (item: string) => (item === "b" ? 1 : 3),
    ".abc.ca.ac",
  ],
  ["nothing waits without items", [], 7, ""],
])("with one shared wait before each round, %s", async (_, items, rounds, expected) => {
  let order = "";
  const run = async (item: string): Promise<void> => {
    order += item;
  };
  await interleave(items, rounds, run, () => setImmediate(".").then(run));
  expect(order).toBe(expected);
});

test("only the README's pair takes the additional rounds", () => {
  const pairs = [...DIRECT_SETUPS, behindProxy(NODE_POSTGRES)].map((setup) =>
    pair({ release: undefined }, onSetup(OURS, setup), onSetup(GRAPHILE, setup)),
  );
  const roundsOf = roundsByEntry({ rounds: 3, readmeRounds: 7 }, pairs);
  const longer = entriesOf({ isChosen: () => true }, pairs).filter(
    (entry) => roundsOf(entry) !== 3,
  );
  expect(longer.map((entry) => [entry.name, roundsOf(entry)])).toEqual([
    ["drizzle-queue, node-postgres", 7],
    ["graphile-worker, node-postgres", 7],
  ]);
});
