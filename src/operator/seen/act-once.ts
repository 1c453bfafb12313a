/**
 * Makes a form act once, however often and to whichever process it is submitted (ADR 0023).
 *
 * Invariant: a submission acts only after it has inserted its receipt under a unique index. The
 * receipt is withdrawn only if acting again can change nothing twice.
 */

import { isPermissionDenied, isSerializationFailure } from "../../db/errors/sql-errors.js";
import {
  isTransaction,
  type PgDatabase,
  type PgExecutor,
  type Row,
  type Statement,
} from "../../db/executor.js";
import { isQueueError } from "../../errors.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import type { AdminScope } from "../scope.js";
import { CLOSE_RECEIPT, INSERT_RECEIPT } from "./receipts-sql.js";

const REFUSALS: ReadonlySet<string> = new Set([
  "INVALID_OPTION",
  "INVALID_PAYLOAD",
  "IDEMPOTENCY_CONFLICT",
  "BACKLOG_FULL",
]);

interface Receipt {
  readonly key: string;
  /** Receipts whose keys sort before this text are deleted. */
  readonly before: string;
  /** Whether the action may be repeated after any error, since it skips what it has done. */
  readonly isResumable: boolean;
  readonly onError: (error: unknown) => void;
}

/** `earlier` is null while the first submission has no result: it is running, or was interrupted. */
type Submitted<R> = { readonly outcome: string | R } | { readonly earlier: string | null };

/** @param act Returns a string if it has acted, or else a refusal or a request for confirmation. */
export async function actOnce<Refusal extends object>(
  { db, tables }: AdminScope,
  { key, before, isResumable, onError }: Receipt,
  act: () => Promise<string | Refusal>,
): Promise<Submitted<Refusal>> {
  try {
    const [row] = await runIsolated(db, INSERT_RECEIPT(tables, { key }));
    if (row?.["inserted"] !== true) return { earlier: row?.["result"] as string | null };
  } catch (error) {
    // Above READ COMMITTED, this is how a concurrent insert of the same key fails.
    if (isSerializationFailure(error)) return { earlier: null };
    if (!isPermissionDenied(error)) throw error;
    // A role that is narrower than `app` keeps its actions.
    onError(error);
    return { outcome: await act() };
  }
  const close = (result: string | null, withdraws: boolean): Promise<unknown> =>
    runIsolated(db, CLOSE_RECEIPT(tables, { key, before, result, withdraws })).catch(onError);
  const outcome = await act().catch(async (error: unknown) => {
    await close(null, isResumable || (isQueueError(error) && REFUSALS.has(error.code)));
    throw error;
  });
  await (typeof outcome === "string" ? close(outcome, false) : close(null, true));
  return { outcome };
}

/** In the app's transaction, a savepoint keeps a missing grant from aborting it. */
function runIsolated(db: PgExecutor, statement: Statement): Promise<readonly Row[]> {
  const run = (target: PgExecutor): Promise<readonly Row[]> =>
    toExecutor("dashboard", target).run(statement);
  return isTransaction(db)
    ? ((db as PgDatabase).transaction(run) as Promise<readonly Row[]>)
    : run(db);
}
