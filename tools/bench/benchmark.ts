import type { BenchEntry } from "./contender.js";
import type { BenchServer } from "./server.js";
import type { DelayProxy, Store } from "./store.js";

/** One kind of measurement, run by `npm run bench`. */
export interface Benchmark {
  /** The id to pass to `--only`. */
  readonly name: string;
  readonly title: string;
  /** Simulated network latency per round trip. `--delay` overrides it. */
  readonly delayMs?: number;
  run(bench: BenchContext): Promise<ResultTable>;
}

/** The servers, options and helpers available to a benchmark. */
export interface BenchContext {
  /** The release to compare with, besides the peers. */
  readonly release: string | undefined;
  /** If latency is simulated, `urlOf` and `connect` go through the delay proxy. */
  readonly server: BenchServer;
  readonly delayMs: number;
  readonly delay: DelayProxy | undefined;
  /** Whether an entry matches `--entries`. */
  readonly isChosen: (entry: BenchEntry) => boolean;
  /**
   * Returns the entries that match `pattern` and `--entries`. Redis entries need a Redis server.
   */
  entries(pattern?: RegExp): readonly BenchEntry[];
  /** Calls `run` with a dedicated PostgreSQL server. */
  onOwnServer<T>(run: (bench: BenchContext) => Promise<T>): Promise<T>;
  /** Returns the PostgreSQL or Redis server that stores an entry's jobs, as the entry reaches it. */
  storeOf(entry: BenchEntry): Store;
  /** Jobs per drain. Other workload sizes scale with this value. */
  readonly jobs: number;
  readonly rounds: number;
  /** The rounds of the rows that the README quotes. */
  readonly readmeRounds: number;
  readonly concurrency: number;
  /** Duration of time-based benchmarks. */
  readonly seconds: number;
  /** Prints a progress message. */
  progress(text: string): void;
  /** Creates a database with `jobs` queued jobs, from a cached template if possible. */
  seed(entry: BenchEntry, database: string, jobs: number): Promise<void>;
}

/** A benchmark's result table. */
export interface ResultTable {
  readonly columns: readonly string[];
  readonly rows: readonly { readonly label: string; readonly cells: readonly Cell[] }[];
  /** Notes on the method, printed below the table. */
  readonly notes: readonly string[];
}

/** A table cell: text, or a measurement summarized over all rounds. */
export type Cell = string | Measurement;

export interface Measurement {
  readonly median: number;
  readonly lowest: number;
  readonly highest: number;
  readonly runs: readonly number[];
}

/** Computes the median and range of one value per round. */
export function summarize(runs: readonly number[]): Measurement {
  const sorted = runs.toSorted((a, b) => a - b);
  return {
    median: percentile(sorted, 0.5),
    lowest: sorted[0] ?? Number.NaN,
    highest: sorted.at(-1) ?? Number.NaN,
    runs,
  };
}

/**
 * Returns the quantile `share` (0 to 1) of sorted values, averaging the two neighbours if needed.
 */
export function percentile(sorted: readonly number[], share: number): number {
  const rank = (sorted.length - 1) * share;
  const below = sorted[Math.floor(rank)] ?? Number.NaN;
  const above = sorted[Math.ceil(rank)] ?? Number.NaN;
  return (below + above) / 2;
}

/** Divides one measurement by another, round by round. */
export function ratio(
  numerator: Cell | undefined,
  denominator: Cell | undefined,
): Measurement | undefined {
  if (typeof numerator !== "object" || typeof denominator !== "object") return undefined;
  const rounds = Math.min(numerator.runs.length, denominator.runs.length);
  if (rounds === 0) return undefined;
  return summarize(
    Array.from(
      { length: rounds },
      (_, round) => (numerator.runs[round] ?? 0) / (denominator.runs[round] ?? 0),
    ),
  );
}

/** Reverses every other round, so that any two items take turns at going first. */
export const inRoundOrder = <T>(items: readonly T[], round: number): readonly T[] =>
  round % 2 === 0 ? items : items.toReversed();

/**
 * Runs the items one at a time, in alternating rounds.
 *
 * @param rounds The number of rounds, for all items or for each.
 * @param beforeRound A wait that the items of a round share.
 */
export async function interleave<T>(
  items: readonly T[],
  rounds: number | ((item: T) => number),
  run: (item: T, round: number) => Promise<void>,
  beforeRound?: () => Promise<void>,
): Promise<void> {
  const roundsOf = (item: T): number => (typeof rounds === "number" ? rounds : rounds(item));
  for (let round = 0; round < Math.max(...items.map(roundsOf)); round += 1) {
    await beforeRound?.();
    for (const item of inRoundOrder(items, round))
      if (round < roundsOf(item)) await run(item, round);
  }
}
