import type { Executor } from "../../drizzle/executor.js";
import { createOneAtATime } from "../../postgres/one-at-a-time.js";
import { changeSteps } from "../../queries/steps/change-steps.js";
import { endWaits } from "../../queries/steps/end-waits.js";
import { findDeadlockedSteps } from "../../queries/steps/find-deadlock.js";
import { loadSteps } from "../../queries/steps/load-steps.js";
import { writeStep } from "../../queries/steps/write-step.js";
import type { TableNames } from "../../tables/table-names.js";
import type { StepStatements } from "./known-steps.js";

/** A value of more characters keeps the connection busy for longer than a claim does. */
const LARGE_VALUE = 65_536;

/**
 * Prepares the statements on steps for one worker.
 *
 * Loads and large values go over its own connection one at a time. The steps of a job may take a second to read. If
 * many such statements were sent at once, claims would wait behind them all, and the last would miss their deadline.
 */
export function stepStatements(
  tables: TableNames,
  keepsJournal: boolean,
  connection: Executor,
): StepStatements {
  const load = loadSteps(tables);
  const write = writeStep(tables);
  const inTurn = createOneAtATime();
  return {
    load: (executor, attempt) => inTurn(() => load(executor, attempt)),
    findDeadlocked: findDeadlockedSteps(tables),
    write: (executor, attempt, step, hints) =>
      executor === connection && (step.value?.length ?? 0) > LARGE_VALUE
        ? inTurn(() => write(executor, attempt, step, hints))
        : write(executor, attempt, step, hints),
    change: changeSteps(tables),
    endWaits: endWaits(tables, keepsJournal),
  };
}
