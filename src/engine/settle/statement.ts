import { type Piece, runPieces, type Said } from "../../db/compose.js";
import type { Executor, Value } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import {
  type FollowUp,
  followUpValue,
  readFollowUps,
  shapeOfFollowUps,
} from "../../features/follow-ups/sql.js";
import { listValues } from "../../row/fence.js";
import { type ClaimAnswer, readClaim } from "../claim/answer.js";
import type { ClaimRequest } from "../claim/request.js";
import { claimPiece } from "../claim/sql.js";
import {
  makesDone,
  readUnsettled,
  type SettleAnswer,
  type SettleItem,
  type Settlement,
  type SettleShape,
  settleParts,
  settleResults,
  WAYS,
} from "./sql.js";

/** What a statement did that settles. */
export interface Settled {
  /** The items that were not settled; all others were. */
  readonly unsettled: ReadonlyMap<number, SettleAnswer>;
  /** The jobs that were enqueued for those that have failed. */
  readonly followUps: readonly FollowUp[];
}

/** Settles many jobs in one statement. */
export type Settle = (executor: Executor, items: readonly SettleItem[]) => Promise<Settled>;

/** Creates the function for a set of tables. */
export function settleJobs(tables: TableNames, processedKeysMs: number | null = null): Settle {
  return async (executor, items) =>
    readSettled((await runPieces(executor, tables, [settlePiece(items, processedKeysMs)]))());
}

/**
 * Settles jobs and claims the next ones in one statement.
 *
 * The number of statements, not the work in them, is what costs: about 130 µs of the
 * server's time for each against 7 µs for a job (ADR 0011).
 */
export function settleAndClaim(
  tables: TableNames,
  processedKeysMs: number | null = null,
): (
  executor: Executor,
  items: readonly SettleItem[],
  request: ClaimRequest,
) => Promise<{ readonly settled: () => Settled; readonly claimed: () => ClaimAnswer }> {
  return async (executor, items, request) => {
    const pieces = [settlePiece(items, processedKeysMs), claimPiece(request, tables)];
    const said = await runPieces(executor, tables, pieces);
    return {
      settled: () => readSettled(said()),
      claimed: () => readClaim(said(), request),
    };
  };
}

function settlePiece(items: readonly SettleItem[], processedKeysMs: number | null): Piece {
  const shape = shapeOf(items);
  return {
    name: [
      ...(shape.keepsJournal ? ["journal"] : []),
      ...shape.ways,
      ...(shape.followUps ? ["followed", ...shape.followUps] : []),
      ...(shape.recordsKeys ? ["keys"] : []),
      ...(shape.keepsResults ? ["results"] : []),
      ...(shape.keepsProgress ? ["progress"] : []),
    ].join("_"),
    text: () => settleParts(shape),
    results: () => settleResults(shape),
    values: settleValues(items, processedKeysMs),
  };
}

const readSettled = (said: readonly Said[]): Settled => ({
  unsettled: readUnsettled(said),
  followUps: readFollowUps(said),
});

/** Reads the shape of a batch. */
function shapeOf(items: readonly SettleItem[]): SettleShape {
  const followUps = items.map(({ followUp }) => followUp).filter((job) => job !== undefined);
  return {
    ways: waysOf(items),
    recordsKeys: items.some((item) => item.recordsKey && makesDone(item.settlement.way)),
    keepsResults: items.some(({ settlement }) => "result" in settlement),
    keepsProgress: items.some(({ progress }) => progress !== undefined),
    followUps: followUps.length > 0 ? shapeOfFollowUps(followUps) : undefined,
    keepsJournal: items[0]?.journalWorker !== undefined,
  };
}

/** The ways in which the jobs of a batch are settled. Mostly all have the same. */
function waysOf(items: readonly SettleItem[]): SettleShape["ways"] {
  const first = items[0]?.settlement.way;
  const others = items.filter(({ settlement }) => settlement.way !== first);
  return WAYS.filter(
    (way) => way === first || others.some(({ settlement }) => settlement.way === way),
  );
}

type End = Extract<Settlement, { way: "end" }>;

/** The values that the parts of a settling statement name (`sql.ts`). */
function settleValues(
  items: readonly SettleItem[],
  processedKeysMs: number | null,
): Record<string, Value> {
  const values: Record<string, Value> = { processed_keys_ms: processedKeysMs };
  for (const way of waysOf(items)) {
    const ofWay = items.filter((item) => item.settlement.way === way);
    values[`${way}_count`] = ofWay.length;
    Object.assign(values, listValues(way, ofWay));
  }
  const ends: string[] = [];
  for (const { id, settlement } of items) {
    const said = saidOf(settlement);
    if (said !== undefined) ends.push(`"${id}":${said}`);
  }
  values["ends"] = `{${ends.join(",")}}`;
  values["progress"] = progressValue(items);
  values["follow_ups"] = followUpValue(items);
  values["journal_worker"] = items[0]?.journalWorker ?? null;
  return values;
}

/** The last reports, by the ids of their jobs. */
function progressValue(items: readonly SettleItem[]): string {
  const reported = items.filter(({ progress }) => progress !== undefined);
  return JSON.stringify(Object.fromEntries(reported.map(({ id, progress }) => [id, progress])));
}

/** What an item says beside its way, as JSON. */
function saidOf(settlement: Settlement): string | undefined {
  if (settlement.way === "end") return endText(settlement);
  if ("result" in settlement) return `{"result":${settlement.result}}`;
  if (settlement.way === "restart")
    return `{"payload":${settlement.payload},"received":${JSON.stringify(settlement.received)}}`;
  if (settlement.way !== "leave") return undefined;
  const { error, errorLine } = settlement;
  return `{"error":${error},"errorLine":${JSON.stringify(errorLine)}}`;
}

/** What is null or false is left out. */
function endText(end: End): string {
  const { status, delayMs, isUncounted, hasLostLease, error, errorLine } = end;
  let text = `{"status":"${status}"`;
  if (delayMs !== null) text += `,"delayMs":${Math.round(delayMs)}`;
  if (isUncounted) text += `,"isUncounted":true`;
  if (hasLostLease === true) text += `,"hasLostLease":true`;
  if (error !== null) text += `,"error":${error}`;
  if (errorLine !== null) text += `,"errorLine":${JSON.stringify(errorLine)}`;
  return `${text}}`;
}
