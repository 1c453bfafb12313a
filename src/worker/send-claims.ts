import { isAnswered } from "../drizzle/sql-errors.js";
import type { Connection } from "../postgres/connection.js";
import { claimJobs } from "../queries/claim/claim-jobs.js";
import type { ClaimRequest } from "../queries/claim/claim-request.js";
import type { ClaimAnswer } from "../queries/claim/claimed-row.js";
import { type Settle, type Settled, settleAndClaim } from "../queries/settle/settle.js";
import type { SettleItem } from "../queries/settle/settle-jobs.js";
import type { TableNames } from "../tables/table-names.js";
import type { Work } from "./choose-connection.js";

export interface SendClaimsOptions {
  readonly tables: TableNames;
  readonly processedKeysMs: number | null;
  readonly settle: Settle;
  /** Chooses the connection for a statement. */
  readonly over: (work: Work) => Connection;
  /** Has outcomes that wait leave by `send`, if there are any. */
  readonly sendAlong: (send: (items: readonly SettleItem[]) => Promise<Settled>) => void;
  readonly onError: (statement: string, error: unknown, retryInMs: number) => void;
}

/** Sends a claim; its answer is read when that is asked for. */
export type SendClaim = (request: ClaimRequest) => Promise<() => ClaimAnswer>;

/**
 * Creates the function that sends a worker's claims, and outcomes with them: one statement costs the
 * server less than two (ADR 0011).
 *
 * If the server refuses both together, each goes by itself, and errors for itself.
 */
export function sendClaims(options: SendClaimsOptions): SendClaim {
  const { tables, settle, over, sendAlong } = options;
  const claim = claimJobs(tables);
  const both = settleAndClaim(tables, options.processedKeysMs);
  /** Whether the last claim was answered: else outcomes do not share what the next one meets. */
  let claimsWork = true;

  const together = async (
    connection: Connection,
    items: readonly SettleItem[],
    request: ClaimRequest,
  ) => {
    try {
      const { settled, claimed } = await both(connection, items, request);
      return { settled: readLater(settled), claimed };
    } catch (error) {
      if (!isAnswered(error)) throw error;
      const settled = settle(connection, items).then((answer) => {
        // Nobody else tells of it. The outcomes do not wait for the claim, which may take long.
        options.onError("settle", error, 0);
        return answer;
      });
      return { settled, claimed: claim(connection, request) };
    }
  };

  return async (request) => {
    const connection = over(workOf(request));
    let claimed: Promise<() => ClaimAnswer> | undefined;
    if (claimsWork && mayTakeOutcomes(request))
      sendAlong((items) => {
        const answer = together(connection, items, request);
        claimed = answer.then((parts) => parts.claimed);
        return answer.then((parts) => parts.settled);
      });
    try {
      const read = await (claimed ?? claim(connection, request));
      claimsWork = true;
      return read;
    } catch (error) {
      claimsWork = false;
      throw error;
    }
  };
}

/** The next claim leaves before the answer is read. */
async function readLater(settled: () => Settled): Promise<Settled> {
  await new Promise((resolve) => void setImmediate(resolve));
  return settled();
}

function workOf({ scan, ids }: ClaimRequest): Work {
  if (scan?.isSlow === true) return "slow";
  return ids.length > 0 ? "aside" : "short";
}

/**
 * Whether outcomes may leave with a claim. Not with a full scan, which may turn out slow. Nor with a claim
 * that goes alone.
 */
const mayTakeOutcomes = ({ scan, ids, goesAlone }: ClaimRequest): boolean =>
  scan?.reachMs !== null && ids.length === 0 && goesAlone !== true;
