import { expect, test } from "vitest";
import { checkEvidence, type Evidence } from "../../tools/crash/production/check.js";
import type { InjectedFault } from "../../tools/crash/production/faults.js";
import type { Write } from "../../tools/crash/production/tables.js";

const rows = (caller: Write["caller"], ...items: string[]): Write[] =>
  items.map((item) => ({ item, caller, token: "first", app: "a" }));

const writes: readonly Write[] = [
  ...rows("app", "plain:1", "batched:2", "durable:3", "parent:4"),
  ...rows("enqueue", "plain:1", "batched:2/1", "batched:2/2", "durable:3", "parent:4", "keyed:5"),
  ...rows("commit", "plain:1", "parent:4", "parent:4/1", "parent:4/2", "keyed:5"),
  ...rows("batch commit", "batched:2/1", "batched:2/2"),
  ...rows("step.commit", "durable:3/1", "durable:3/2"),
  ...rows("keyed children", "parent:4/1", "parent:4/2"),
];

const crash: InjectedFault = {
  kind: "crash",
  stall: "the disk",
  killedAt: "",
  outageMs: 1,
  hits: [{ caller: "commit", app: "a" }],
};

/** Changes the evidence of a correct run, and returns the invariants that it then violates. */
function findViolated(change: Partial<Evidence>): string[] {
  const apps = [{ name: "a", hasRecovered: true }];
  const correct: Evidence = {
    writes,
    acknowledgements: writes,
    undoneJobs: [],
    apps,
    faults: [crash],
  };
  return checkEvidence({ ...correct, ...change })
    .filter(({ violations }) => violations.length > 0)
    .map(({ id }) => id);
}

test("accepts a correct run, even if calls that committed did not resolve", () => {
  expect(findViolated({})).toEqual([]);
  expect(findViolated({ acknowledgements: [] })).toEqual([]);
});

test("reports any row that is lost, doubled, or written by another call than the resolved one", () => {
  for (const write of writes) {
    const others = writes.filter((other) => other !== write);
    const retry = { ...write, token: "second" };
    expect(findViolated({ writes: others, acknowledgements: [] })).toEqual(["P1"]);
    expect(findViolated({ writes: [...writes, retry] })).toEqual(["P2"]);
    expect(findViolated({ writes: [...others, retry] })).toEqual(["P4"]);
  }
});

test.each<[string, Partial<Evidence>, string[]]>([
  [
    "a resolved enqueue without any row",
    { acknowledgements: rows("enqueue", "keyed:6") },
    ["P1", "P4"],
  ],
  ["a stuck job", { undoneJobs: [{ item: "durable:3", status: "running" }] }, ["P3"]],
  ["a process that exits", { apps: [{ name: "a", hasRecovered: true, exit: "0" }] }, ["P5"]],
  ["a process that stops working", { apps: [{ name: "a", hasRecovered: false }] }, ["P5"]],
  ["a run without faults", { faults: [] }, ["P6"]],
  [
    "promotions that hit nothing",
    { faults: [crash, { ...crash, kind: "promotion", hits: [] }] },
    ["P6"],
  ],
  [
    "crashes that hit only enqueues",
    { faults: [{ ...crash, hits: [{ caller: "enqueue", app: "a" }] }] },
    ["P6"],
  ],
])("reports %s", (_, change, violated) => {
  expect(findViolated(change)).toEqual(violated);
});
