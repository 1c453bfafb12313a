/**
 * A worker's step statements. Requests from all of its runs are batched and sent on the worker's
 * own connection (ADR 0050).
 */

import type { Executor } from "../../../db/executor.js";
import { createBatcher } from "../../../db/statements/batcher.js";
import type { TableNames } from "../../../db/table-names.js";
import type { StepRequest } from "./batch.js";
import { findDeadlockedSteps } from "./deadlocks.js";
import { finishReadyWaits, type WaitCheckRequest, type WaitCheckResult } from "./end-waits.js";
import { type FinishedStep, type JobSteps, loadSteps } from "./load.js";
import { enqueueChildren, totalChildChars } from "./new-children.js";
import {
  applyStepChanges,
  type StepChanges,
  type StepWrite,
  serializeChanges,
  type WriteResult,
  writeStep,
  writeSteps,
} from "./write.js";

/** Each function resolves to undefined if the attempt has lost its lease. */
export interface StepStatements {
  readonly load: (load: StepRequest) => Promise<JobSteps | undefined>;
  readonly findDeadlocked: (request: StepRequest) => Promise<readonly string[] | undefined>;
  /** Writes a step. A step with children is not written if the job is cancelled. */
  readonly write: (write: StepWrite) => Promise<WriteResult>;
  /** Writes a step in an app transaction, unless the job is cancelled. */
  readonly writeInTransaction: (executor: Executor, write: StepWrite) => Promise<WriteResult>;
  readonly change: (changes: StepChanges) => Promise<true | undefined>;
  /**
   * Completes the waiting steps whose deadline, message or child results have arrived, and returns
   * them in completion order.
   */
  readonly finishReadyWaits: (
    check: WaitCheckRequest,
  ) => Promise<readonly FinishedStep[] | undefined>;
}

export function createStepStatements(
  connection: Executor,
  tables: TableNames,
  keepsJournal: boolean,
): StepStatements {
  const checkWaitsOnce = createBatcher<WaitCheckRequest, WaitCheckResult | undefined>((checks) =>
    finishReadyWaits(connection, tables, checks, keepsJournal),
  );
  const checkAllWaits = async (
    check: WaitCheckRequest,
  ): Promise<readonly FinishedStep[] | undefined> => {
    const found = await checkWaitsOnce(check);
    if (found === undefined) return undefined;
    const ended = [...(check.partial?.ended ?? []), ...found.ended];
    return found.next === null ? ended : checkAllWaits({ ...check, partial: { ...found, ended } });
  };
  const plain: StepStatements["write"] = createBatcher(
    (writes) => writeSteps(connection, tables, writes),
    ({ step }) => step.name.length + (step.value?.length ?? 0),
  );
  const withChildren: StepStatements["write"] = createBatcher(
    (writes) => enqueueChildren(connection, tables, writes),
    ({ step }) => totalChildChars(step.children),
  );
  return {
    load: createBatcher((loads) => loadSteps(connection, tables, loads)),
    findDeadlocked: createBatcher((request) => findDeadlockedSteps(connection, tables, request)),
    write: (write) => (write.step.children === undefined ? plain(write) : withChildren(write)),
    writeInTransaction: (executor, write) => writeStep(executor, tables, write),
    change: createBatcher(
      (changes) => applyStepChanges(connection, tables, changes),
      (changes) => serializeChanges(changes).length,
    ),
    finishReadyWaits: checkAllWaits,
  };
}
