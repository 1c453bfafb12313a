import { changeSteps } from "../../queries/steps/change-steps.js";
import { endWaits } from "../../queries/steps/end-waits.js";
import { findDeadlockedSteps } from "../../queries/steps/find-deadlock.js";
import { loadSteps } from "../../queries/steps/load-steps.js";
import { writeStep } from "../../queries/steps/write-step.js";
import type { TableNames } from "../../tables/table-names.js";
import type { StepStatements } from "./known-steps.js";

/** Prepares the statements on steps for a set of tables. */
export const stepStatements = (tables: TableNames, keepsJournal: boolean): StepStatements => ({
  load: loadSteps(tables),
  findDeadlocked: findDeadlockedSteps(tables),
  write: writeStep(tables),
  change: changeSteps(tables),
  endWaits: endWaits(tables, keepsJournal),
});
