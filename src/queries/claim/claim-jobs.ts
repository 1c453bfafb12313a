import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { composer, type Piece } from "../compose.js";
import { claimById } from "./claim-by-id.js";
import { type ClaimRequest, claimValues } from "./claim-request.js";
import { ANY_UNTRIED, type ClaimKind, type ClaimShape, REQUESTED_ROOM } from "./claim-shape.js";
import { type ClaimAnswer, readClaim } from "./claimed-row.js";
import { TO_FILL_BATCHES } from "./fill-batches.js";
import { CLAIM_OF_MANY, MANY, PLAIN_CLAIM } from "./plain-claim.js";
import { SCAN } from "./scan.js";

/**
 * Claims jobs by the statement that fits the request.
 *
 * @returns A function bound to a set of tables. The answer of a claim is parsed when it is asked for.
 */
export function claimJobs(
  tables: TableNames,
): (executor: Executor, request: ClaimRequest) => Promise<() => ClaimAnswer> {
  const run = composer(tables);
  const claimThese = claimById(tables);
  return async (executor, request) => {
    if (request.ids.length > 0) return claimThese(executor, request);
    const said = await run(executor, [claimPiece(request, tables)]);
    return () => readClaim(said(), request);
  };
}

function kindOf({ kind, scan, free, prefetch, hasBacklog }: ClaimRequest): ClaimKind {
  if (kind !== undefined) return kind;
  if (scan !== undefined) return SCAN;
  // A claim of many answers in one text. The size of prefetched jobs is bounded, and as many others fit in beside them.
  return hasBacklog && prefetch >= MANY && free <= prefetch ? CLAIM_OF_MANY : PLAIN_CLAIM;
}

const shapeOf = ({ extensions = [], batchSizes }: ClaimRequest): ClaimShape => ({
  room: REQUESTED_ROOM,
  filter: extensions.map(({ filter = "" }) => filter).join(""),
  recovers: extensions.map(({ recovers = "" }) => recovers).join(""),
  prefetch: batchSizes === undefined ? ANY_UNTRIED : TO_FILL_BATCHES,
  returns: "",
});

/** The piece of a statement that claims. */
export function claimPiece(request: ClaimRequest, tables: TableNames): Piece {
  const all = [kindOf(request), ...(request.extensions ?? [])];
  return {
    name: all.map(({ name }) => name).join("_") + (request.batchSizes ? "_batched" : ""),
    text: () => all.flatMap(({ parts }) => parts?.(shapeOf(request)) ?? []).join(", "),
    results: () => all.flatMap(({ results = [] }) => results),
    values: Object.assign(claimValues(request, tables), ...all.map(({ values }) => values)),
  };
}
