import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { composer, type Piece } from "../compose.js";
import { notJustTried } from "../settle/unreadable-payloads.js";
import { claimById } from "./claim-by-id.js";
import { claimKind, claimParts, claimResults } from "./claim-kinds.js";
import { type ClaimRequest, claimValues } from "./claim-request.js";
import { limitValues, partsWithinLimit } from "./claim-within-limit.js";
import { type ClaimAnswer, readClaim } from "./claimed-row.js";
import { fitsBatch, isPrefetched } from "./fill-batches.js";
import { failingPart, notFailing } from "./scan.js";

/**
 * Claims jobs by the statement that fits the request.
 *
 * @returns A function bound to a set of tables. Its answer is read when that is asked for.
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

/** Whether lost jobs may come in that this worker is to settle as failed. */
const endsLost = ({ scan, followed }: ClaimRequest): boolean =>
  scan !== undefined && followed !== undefined;

/** The piece of a statement that claims. */
export const claimPiece = (request: ClaimRequest, tables: TableNames): Piece => ({
  name: [
    ...(request.limit === undefined ? [] : ["limited"]),
    claimKind(request),
    ...(request.avoidsTried ? ["avoiding"] : []),
    ...(request.batchSizes === undefined ? [] : ["batched"]),
    ...(endsLost(request) ? ["failing"] : []),
  ].join("_"),
  text() {
    const kind = claimKind(request);
    const parts = request.limit === undefined ? claimParts(kind) : partsWithinLimit(kind);
    return [parts, ...(endsLost(request) ? [failingPart] : [])]
      .join(", ")
      .replaceAll("{notJustTried}", request.avoidsTried ? notJustTried("available_at") : "")
      .replaceAll("{batchName}", request.batchSizes === undefined ? "" : ", name")
      .replaceAll("{isPrefetched}", request.batchSizes === undefined ? "" : isPrefetched)
      .replaceAll("{fitsBatch}", request.batchSizes === undefined ? "" : fitsBatch(kind))
      .replaceAll("{notFailing}", endsLost(request) ? notFailing : "");
  },
  results: () => [
    ...claimResults(claimKind(request)),
    ...(endsLost(request) ? ["failing"] : []),
    ...(request.limit === undefined ? [] : ["within"]),
  ],
  values: {
    ...claimValues(request, tables),
    ...(request.limit !== undefined && limitValues(request.limit)),
  },
});
