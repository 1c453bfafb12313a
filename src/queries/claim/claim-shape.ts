import type { Value } from "../../drizzle/executor.js";

/** The text of a claim is a function of its shape. All values are SQL. */
export interface ClaimShape {
  readonly room: RoomInSql;
  /** Further conditions on each job that the claim finds. Each begins with `and`. */
  readonly filter: string;
  /** Further conditions on each lost job that the claim recovers. Each begins with `and`. */
  readonly recovers: string;
  readonly prefetch: PrefetchRule;
  /** Further columns that `claimed` and `recovered` return beside `said`. Each begins with a comma. */
  readonly returns: string;
}

/** How many jobs a claim may take. */
export interface RoomInSql {
  /** How many jobs get a free slot. */
  readonly free: string;
  /** How many jobs the claim takes at most, with the prefetched ones. */
  readonly wanted: string;
  /** How many jobs the claim looks at. That may be one more than it wants. */
  readonly seen: string;
  readonly suspectedCrashers: string;
}

/** The room that the request asks for. */
export const REQUESTED_ROOM: RoomInSql = {
  free: "$free::int",
  wanted: "$wanted::int",
  seen: "$seen::int",
  suspectedCrashers: "$suspected_crashers::int",
};

/** Narrows down which jobs a claim may take beyond the free slots. */
export interface PrefetchRule {
  /** The columns of a job that the rule needs. Each begins with a comma. */
  readonly columns: string;
  /** Conditions on the job's own row. Each begins with `and`. */
  readonly ofRow: string;
  /** Conditions that compare a job with the others in the table `found`. Each begins with `and`. */
  readonly among: (found: string, room: RoomInSql) => string;
}

/** Any job that has never been tried may be prefetched. */
export const ANY_UNTRIED: PrefetchRule = { columns: "", ofRow: "", among: () => "" };

/** A way to find and start jobs: common table expressions, and the names of those whose rows are the answer. */
export interface ClaimKind {
  /** Kinds of one name have the same text. */
  readonly name: string;
  readonly parts: (shape: ClaimShape) => string;
  readonly results: readonly string[];
  /** The values that the parts name beside those of every claim. */
  readonly values?: Readonly<Record<string, Value>>;
  /** For a kind without scan positions: a query for ids, among which are all jobs that such claims have started. */
  readonly startedIds?: string;
}

/** What a feature adds to a claim of any kind. A claim by ids ignores it. */
export interface ClaimExtension
  extends Partial<ClaimKind>,
    Partial<Pick<ClaimShape, "filter" | "recovers">> {
  readonly name: string;
}
