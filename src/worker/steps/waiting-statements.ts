import type { Executor } from "../../drizzle/executor.js";
import { deliverMessages } from "../../queries/steps/deliver-messages.js";
import { pruneMessages, pruneSteps } from "../../queries/steps/prune-steps.js";
import { stepsInUse } from "../../queries/steps/steps-in-use.js";
import { wakeForgotten, wakeParents, wakeWatched } from "../../queries/steps/wake-parents.js";
import type { TableNames } from "../../tables/table-names.js";
import type { WaitingJobsOptions } from "./waiting-jobs.js";

/** How long messages are kept, taken or not, in days: a job may begin to wait for them later. */
const KEEP_DAYS = 30;

/**
 * Binds the statements that wake jobs.
 *
 * @param connection Gives the one that nobody waits for at the moment.
 * @param hasMessages Whether the app declares any.
 */
export function waitingStatements(
  tables: TableNames,
  connection: () => Executor,
  hasMessages: boolean,
): Pick<WaitingJobsOptions, "inUse" | "wakeParents" | "wakeWatched" | "deliver" | "rounds"> {
  const inUse = stepsInUse(tables, hasMessages);
  const wake = wakeParents(tables);
  const watched = wakeWatched(tables);
  const deliver = deliverMessages(tables);
  const forgotten = wakeForgotten(tables);
  const steps = pruneSteps(tables);
  const messages = pruneMessages(tables);
  let pruned = 0;
  return {
    inUse: () => inUse(connection()),
    wakeParents: (stepIds) => wake(connection(), stepIds),
    wakeWatched: (stepIds) => watched(connection(), stepIds),
    deliver: (after) => deliver(connection(), after),
    rounds: [
      (after) => forgotten(connection(), after),
      async () => {
        const { last, deleted } = await steps(connection(), pruned);
        pruned = last;
        // Where nothing is to be deleted, the rest has time until the next minute: 100,000 jobs may sleep.
        return last > 0 && deleted > 0 ? last : null;
      },
      async () => ((await messages(connection(), KEEP_DAYS)) > 0 ? 0 : null),
    ],
  };
}
