import { expect, test } from "vitest";
import { GRAPHILE, OURS } from "../../tools/bench/app-entries.js";
import { type ResultTable, summarize } from "../../tools/bench/benchmark.js";
import { formatCell } from "../../tools/bench/markdown.js";
import { entriesOf, NODE_POSTGRES, onSetup, pair, withRatios } from "../../tools/bench/setups.js";
import { renderSummary } from "../../tools/bench/summary.js";
import { PREVIOUS_VERSION } from "../compatibility/versions.js";

const ours = onSetup(OURS, NODE_POSTGRES);
const peer = onSetup(GRAPHILE, NODE_POSTGRES);

/** The medians are equal, so only ratios taken round by round differ from 1. */
const ROUNDS: Readonly<Record<string, readonly number[]>> = {
  [ours.name]: [4, 8, 16],
  [peer.name]: [8, 16, 4],
  [`${ours.name}, ${PREVIOUS_VERSION}`]: [16, 4, 8],
};

function measure(column: string, release?: string): ResultTable {
  const pairs = [pair({ release }, ours, peer)];
  const rows = entriesOf({ isChosen: () => true }, pairs).map(({ name }) => ({
    label: name,
    cells: [summarize(ROUNDS[name] ?? [])],
  }));
  return withRatios({ columns: [column], rows, notes: [] }, [column], GRAPHILE.name, pairs);
}

test("one run compares with the peer and the last release, round by round", () => {
  const { columns, rows } = measure("jobs/s", PREVIOUS_VERSION);
  const cells = rows.find(({ label }) => label === ours.name)?.cells;
  expect(columns).toEqual(["jobs/s", "against graphile-worker", `against ${PREVIOUS_VERSION}`]);
  expect(cells?.map(formatCell)).toEqual(["8 (4–16)", "0.500 (0.500–4)", "2 (0.250–2)"]);
});

test.each([
  ["commit-10ms", "jobs/s"],
  ["whole-path", "server CPU, ms/job"],
  ["whole-path", "node CPU, ms/job"],
  ["whole-path", "latency p50, ms"],
])("the summary shows %s (%s), with the release only if it was measured", (name, column) => {
  const summary = (release?: string): string =>
    renderSummary([{ name, result: measure(column, release) }]);
  const row = `| ${column} | graphile-worker | 8 (4–16) | 8 (4–16) |`;
  expect(summary()).toContain(`${row}\n`);
  expect(summary(PREVIOUS_VERSION)).toContain(`${row} 2 (0.250–2) |\n`);
});

test("the summary shows a warm drain with one job", () => {
  const table = measure("round trips");
  const rows = table.rows.map((row) => ({ ...row, label: `warm, 1 due: ${row.label}` }));
  expect(renderSummary([{ name: "serverless-2ms", result: { ...table, rows } }])).toContain(
    "| round trips | graphile-worker | 8 (4–16) | 8 (4–16) |",
  );
});

test("the summary gives the idle cost as a share of a core", () => {
  const result = {
    columns: ["server CPU, % of a core", "node CPU, % of a core"],
    rows: [{ label: "drizzle-queue, idle", cells: [summarize([2]), summarize([3])] }],
    notes: [],
  };
  const records = [
    { name: "commit-10ms", result: measure("jobs/s") },
    { name: "fleet", result },
  ];
  expect(renderSummary(records)).toContain("2% of a core on the server, and 3% in Node");
});
