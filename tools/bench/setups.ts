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
const POSTGRES_JS: AppSetup = { name: "postgres.js", settings: { driver: "postgres.js" } };
export const DIRECT_SETUPS: readonly AppSetup[] = [NODE_POSTGRES, POSTGRES_JS];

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
  readonly peer: Entry;
  readonly release?: Entry | undefined;
}

type RowPair = Pair<Pick<BenchEntry, "name">>;

export const pair = (
  { release }: Pick<BenchContext, "release">,
  ours: BenchEntry,
  peer: BenchEntry,
): Pair => ({
  ours,
  peer,
  release: release === undefined ? undefined : onRelease(ours),
});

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
  const peers = new Map(pairs.map(({ ours, peer }) => [ours.name, peer.name]));
  const releases = new Map(pairs.map(({ ours, release }) => [ours.name, release?.name]));
  return columns.reduce((result, column) => {
    const withRelease = withRatio(result, column, PREVIOUS_VERSION, releases);
    return withRatio(withRelease, column, peerName, peers);
  }, table);
}

/** `divisors` maps a row's label to that of the row by which it is divided. */
function withRatio(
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
