/**
 * Makes an action do what its page showed, or nothing (ADR 0023).
 *
 * Invariant: one transaction locks the subject, compares its facts, and acts. It is READ COMMITTED,
 * so the second of two simultaneous clicks waits for the first, and then sees what that has done.
 */

import { assembleAdmin } from "../../admin/create-admin.js";
import { eventError } from "../../base/event-error.js";
import { isReadOnlyError } from "../../db/connections/read-only.js";
import { isLockTimeout } from "../../db/errors/sql-errors.js";
import { isTransaction, type PgDatabase } from "../../db/executor.js";
import { readIntegers, statement } from "../../db/statements/statement.js";
import { limitLockWaits, transactWithLimit } from "../../db/transactions/transaction-settings.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { createDeferringReporter } from "../../feature-admin/report-action.js";
import { wakeParents } from "../../features/steps/sql/wake.js";
import { decodeFacts, encodeFacts, type Facts } from "./facts.js";
import { type ActingScope, lockAndReadFacts, type Subject } from "./read-facts.js";

type CheckedAction<R> =
  | { readonly outcome: "acted"; readonly result: R }
  | { readonly outcome: "changed"; readonly fact: keyof Facts; readonly current: Facts }
  | { readonly outcome: "busy" };

/**
 * @param seen The encoded facts that the page showed.
 * @param act Must use only the scope that it is given, since the pool may have no other connection.
 */
export async function actIfUnchanged<S extends ActingScope, R>(
  scope: S,
  subject: Subject,
  seen: string,
  act: (locked: S) => Promise<R>,
): Promise<CheckedAction<R>> {
  const checkAndAct = async (locked: S): Promise<CheckedAction<R>> => {
    const current = await lockAndReadFacts(locked, subject, seen);
    const shown = decodeFacts(seen);
    for (const [fact, value] of decodeFacts(encodeFacts(current)))
      if ((shown.get(fact) ?? value) !== value)
        return { outcome: "changed", fact: fact as keyof Facts, current };
    return { outcome: "acted", result: await act(locked) };
  };
  const reporter = createDeferringReporter(scope.appQueue);
  const appQueue = { ...scope.appQueue, ...(!isTransaction(scope.db) && reporter) };
  const admin = assembleAdmin({ ...appQueue, jobContext: undefined });
  let hasBegun = false;
  try {
    const checked = await reporter.afterCommit(() =>
      transactWithLimit(
        scope.db as PgDatabase,
        async (db) => {
          hasBegun = true;
          await limitLockWaits(db);
          return checkAndAct({ ...scope, admin, appQueue, db });
        },
        { isolationLevel: "read committed" },
      ),
    );
    if (subject.kind === "job" && subject.action.startsWith("cancel"))
      await wakeParent(scope, subject.id);
    return checked;
  } catch (error) {
    if (isLockTimeout(error)) return { outcome: "busy" };
    // Drivers such as neon-http have no transactions, and a single statement can recover from a
    // session that has stayed read-only. The check then still refuses all but a simultaneous click.
    const { code = "NOT_A_TRANSACTION" } = eventError(error);
    if ((!hasBegun && code === "NOT_A_TRANSACTION") || isReadOnlyError(error))
      return checkAndAct(scope);
    throw error;
  }
}

const READ_PARENT_STEP = statement(
  "read_parent_step",
  "select parent_id::text as id from {jobs} where id = $id::bigint and parent_id is not null",
);

/**
 * A cancel in a transaction only notifies the workers, and drains do not listen. Errors are ignored,
 * since the cancel has succeeded, and workers look for such parents once a minute.
 */
async function wakeParent({ db, tables }: ActingScope, id: number): Promise<void> {
  if (isTransaction(db)) return;
  const executor = toExecutor("cancel", db);
  await executor
    .run(READ_PARENT_STEP(tables, { id }))
    .then(([row]) => row && wakeParents(executor, tables, readIntegers(row["id"])))
    .catch(() => undefined);
}
