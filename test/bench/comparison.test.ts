import { expect, test } from "vitest";
import { GRAPHILE, OURS } from "../../tools/bench/app-entries.js";
import { type ResultTable, summarize } from "../../tools/bench/benchmark.js";
import { formatCell } from "../../tools/bench/markdown.js";
import {
  entriesOf,
  NODE_POSTGRES,
  onSetup,
  pair,
  withRatios,
  withReleaseRatio,
  withVersionRatio,
} from "../../tools/bench/setups.js";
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
  const row = `| ${column} | graphile-worker | 8 (4–16) | 8 (4–16) | 0.500 (0.500–4) | 3 |`;
  expect(summary()).toContain(`${row}\n`);
  expect(summary(PREVIOUS_VERSION)).toContain(`${row} 2 (0.250–2) |\n`);
});

const tableOf = (column: string, runs: typeof ROUNDS): ResultTable => ({
  columns: [column],
  rows: Object.entries(runs).map(([label, values]) => ({ label, cells: [summarize(values)] })),
  notes: [],
});

const SEVEN = [1, 2, 3, 4, 5, 6, 7];
const DOUBLED = SEVEN.map((value) => 2 * value);

test.each([
  ["commit-10ms", DOUBLED, SEVEN, "**8** (2–14) | 4 (1–7) | 2 (2–2) | 7"],
  ["commit-10ms", SEVEN, DOUBLED, "4 (1–7) | **8** (2–14) | 0.500 (0.500–0.500) | 7"],
  ["commit-10ms", DOUBLED, SEVEN.with(0, 4), "8 (2–14) | 4 (2–7) | 2 (0.500–2) | 7"],
  ["commit-10ms", DOUBLED, SEVEN.with(0, 2), "8 (2–14) | 4 (2–7) | 2 (1–2) | 7"],
  ["commit-10ms", SEVEN.with(0, 2), DOUBLED, "4 (2–7) | 8 (2–14) | 0.500 (0.500–1) | 7"],
  ["commit-10ms", [4, 6, 6], [1, 2, 3], "6 (4–6) | 2 (1–3) | 3 (2–4) | 3"],
  ["commit-10ms", [9], [1], "9 | 1 | 9 | 1"],
  ["commit-2ms", DOUBLED, SEVEN, "**8** (2–14) | 4 (1–7) | 2 (2–2) | 7"],
])("%s at %j against %j jobs a second reads %s", (name, ourRuns, peerRuns, expected) => {
  const result = tableOf("jobs/s", { [ours.name]: ourRuns, [peer.name]: peerRuns });
  expect(renderSummary([{ name, result }])).toContain(`| graphile-worker | ${expected} |`);
});

test.each(["time to return, ms", "round trips", "server CPU, ms/call"])(
  "the summary shows cron's drain, where less is better: %s",
  (column) => {
    const result = tableOf(column, { [ours.name]: DOUBLED, "pg-boss, node-postgres": SEVEN });
    expect(renderSummary([{ name: "serverless-cron", result }])).toContain(
      `| ${column} | pg-boss | 8 (2–14) | **4** (1–7) | 2 (2–2) |`,
    );
  },
);

test("the summary shows the drain that follows another", () => {
  const result = tableOf("time to return, ms", {
    [`warm, 0 due: ${ours.name}`]: [1],
    [`warm, 1 due: ${ours.name}`]: [8],
    "warm, 1 due: pg-boss, node-postgres": [2],
  });
  expect(renderSummary([{ name: "serverless-2ms", result }])).toContain("| pg-boss | 8 | 2 | 4 |");
});

test("a peer that serves every driver has its figure from the rounds of our row", () => {
  const result = tableOf("server CPU, ms/job", {
    "drizzle-queue, postgres.js 4": [2, 4, 6],
    "graphile-worker, default": SEVEN,
  });
  expect(renderSummary([{ name: "slow-handlers", result }])).toContain(
    "| graphile-worker | 4 (2–6) | 2 (1–3) | 2 (2–2) | 3 |",
  );
});

test.each(["postgres.js 3.4", "postgres.js 4"])(
  "batches on %s meet pg-boss on that driver",
  (driver) => {
    const result = tableOf("jobs/s", {
      [`drizzle-queue, ${driver}`]: [1],
      [`pg-boss, ${driver}`]: [2],
      "pg-boss, node-postgres": [3],
    });
    const tables = renderSummary([{ name: "batches-2ms", result }]).split("\n\n");
    expect(tables.find((table) => table.startsWith(`| on ${driver} |`))).toContain("| 1 | 2 |");
  },
);

test("postgres.js 3.4 is compared with version 4 on the same release", () => {
  const table = tableOf("ms", {
    "postgres.js 3.4": [4],
    "postgres.js 4": [2],
    [`postgres.js 3.4, ${PREVIOUS_VERSION}`]: [16],
    [`postgres.js 4, ${PREVIOUS_VERSION}`]: [4],
  });
  const ratios = ({ rows }: ResultTable): string[] => rows.map(({ cells }) => formatCell(cells[1]));
  expect(ratios(withVersionRatio(table, "ms"))).toEqual(["2", "", "4", ""]);
  expect(ratios(withReleaseRatio(table, "ms"))).toEqual(["0.250", "0.500", "", ""]);
});

test("the summary gives the idle cost as a share of a core", () => {
  const result = {
    columns: ["server CPU, % of a core", "node CPU, % of a core"],
    rows: [{ label: "drizzle-queue", cells: [summarize([2]), summarize([3])] }],
    notes: [],
  };
  const records = [
    { name: "commit-10ms", result: measure("jobs/s") },
    { name: "idle", result },
  ];
  expect(renderSummary(records)).toContain("2% of a core on the server, and 3% in Node");
});
