/** The ways in which an app reaches its database, and the pairs of entries compared in each. */

import { PREVIOUS_VERSION } from "../../test/compatibility/versions.js";
import { type AppSettings, variant } from "./app-entries.js";
import { type BenchContext, type ResultTable, ratio } from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import { onRelease } from "./entries.js";

export interface AppSetup {
  readonly name: string;
  readonly settings: AppSettings;
}

export const NODE_POSTGRES: AppSetup = { name: "node-postgres", settings: {} };
export const POSTGRES_JS_3: AppSetup = {
  name: "postgres.js 3.4",
  settings: { driver: "postgres.js 3.4" },
};
const POSTGRES_JS_4: AppSetup = { name: "postgres.js 4", settings: { driver: "postgres.js 4" } };
export const DIRECT_SETUPS: readonly AppSetup[] = [NODE_POSTGRES, POSTGRES_JS_3, POSTGRES_JS_4];

/** Behind a proxy that supports prepared statements, which the app tells drizzle-queue. */
export const behindProxy = ({ name, settings }: AppSetup): AppSetup => ({
  name: `${name} behind a proxy`,
  settings: { ...settings, isProxied: true, alwaysPrepares: true },
});

/** Behind the same proxy, in an app that does not rely on prepared statements. */
export const withoutOption = ({ name, settings }: AppSetup): AppSetup => ({
  name: `${name} behind a proxy, no option`,
  settings: { ...settings, isProxied: true, prepare: false },
});

export const onSetup = (entry: BenchEntry, { name, settings }: AppSetup): BenchEntry =>
  variant(entry, settings, name);

/** An entry of drizzle-queue and its peer. `--release` adds our entry on that release. */
export interface Pair<Entry = BenchEntry> {
  readonly ours: Entry;
  readonly peer: Entry | undefined;
  readonly release?: Entry | undefined;
}

type RowPair = Pair<Pick<BenchEntry, "name">>;

export const pair = (
  { release }: Pick<BenchContext, "release">,
  ours: BenchEntry,
  peer?: BenchEntry,
): Pair => ({
  ours,
  peer,
  release: release === undefined ? undefined : onRelease(ours),
});

/** Our entry on every driver, without a peer. */
export const onEveryDriver = (
  bench: Pick<BenchContext, "release">,
  entry: BenchEntry,
): readonly Pair[] => DIRECT_SETUPS.map((setup) => pair(bench, onSetup(entry, setup)));

/** Gives more rounds to the pair that the README quotes, which is directly on node-postgres. */
export function roundsByEntry(
  bench: Pick<BenchContext, "rounds" | "readmeRounds">,
  pairs: readonly Pair[],
): (entry: BenchEntry) => number {
  const quoted = pairs
    .filter(({ ours }) => ours.name.endsWith(NODE_POSTGRES.name))
    .flatMap(({ ours, peer, release }) => [ours.name, peer?.name, release?.name]);
  return ({ name }) => (quoted.includes(name) ? bench.readmeRounds : bench.rounds);
}

/** Lists each entry that matches `--entries` once, ours between those that it is compared with. */
export function entriesOf(
  bench: Pick<BenchContext, "isChosen">,
  pairs: readonly Pair[],
  extras: readonly BenchEntry[] = [],
): readonly BenchEntry[] {
  const paired = pairs.flatMap(({ ours, peer, release }) => [release, ours, peer]);
  const all = [...paired, ...extras].filter((entry) => entry !== undefined);
  return [...new Map(all.map((entry) => [entry.name, entry])).values()].filter(bench.isChosen);
}

/** After each of `columns`, adds our ratio to the peer and to the release, round by round. */
export function withRatios(
  table: ResultTable,
  columns: readonly string[],
  peerName: string,
  pairs: readonly RowPair[],
): ResultTable {
  const peers = new Map(pairs.map(({ ours, peer }) => [ours.name, peer?.name]));
  const releases = new Map(pairs.map(({ ours, release }) => [ours.name, release?.name]));
  return columns.reduce((result, column) => {
    const withRelease = withRatio(result, column, PREVIOUS_VERSION, releases);
    return withRatio(withRelease, column, peerName, peers);
  }, table);
}

/** After `column`, adds the ratio of each row on postgres.js 3.4 to the same row on version 4. */
export function withVersionRatio(table: ResultTable, column: string): ResultTable {
  const divisors = table.rows
    .filter(({ label }) => label.includes(POSTGRES_JS_3.name))
    .map(({ label }) => [label, label.replace(POSTGRES_JS_3.name, POSTGRES_JS_4.name)] as const);
  return withRatio(table, column, POSTGRES_JS_4.name, new Map(divisors));
}

/** After `column`, adds the ratio of each row to the same row on the release. */
export function withReleaseRatio(table: ResultTable, column: string): ResultTable {
  const divisors = table.rows.map(({ label }) => [label, `${label}, ${PREVIOUS_VERSION}`] as const);
  return withRatio(table, column, PREVIOUS_VERSION, new Map(divisors));
}

/** `divisors` maps a row's label to that of the row by which it is divided. */
export function withRatio(
  table: ResultTable,
  column: string,
  against: string,
  divisors: ReadonlyMap<string, string | undefined>,
): ResultTable {
  const [subject, unit] = column.split(", ");
  const heading = unit === undefined ? `against ${against}` : `${subject} against ${against}`;
  const index = table.columns.indexOf(column);
  const ratios = table.rows.map(({ label, cells }) => {
    const other = divisors.get(label);
    return ratio(cells[index], table.rows.find((row) => row.label === other)?.cells[index]);
  });
  if (ratios.every((each) => each === undefined)) return table;
  return {
    ...table,
    columns: table.columns.toSpliced(index + 1, 0, heading),
    rows: table.rows.map(({ label, cells }, row) => ({
      label,
      cells: cells.toSpliced(index + 1, 0, ratios[row] ?? ""),
    })),
  };
}
