/** Emits one `admin.action` event for an action, however many statements it takes. */
import type { ActionDetails, AdminActionEvent } from "../base/action-event.js";
import { eventError } from "../base/event-error.js";
import { isTransaction, type PgExecutor } from "../db/executor.js";
import { isQueueError } from "../errors.js";

/** Where actions are reported, and in whose name. */
export interface ActionReporter {
  readonly emitAction?: ((event: AdminActionEvent) => void) | undefined;
  readonly actor?: string | null | undefined;
}

/** What an action has changed so far. It is updated after each statement, since the next may fail. */
export interface ActionChanges {
  readonly jobIds: Set<number>;
  /** Whether something other than a job has changed. */
  hasOthers: boolean;
}

/**
 * Starts `act` synchronously, and emits its event when it ends. A call that is rejected for its
 * arguments is not an action, so `describe` is called only once they have been validated.
 */
export async function reportAction<R>(
  { emitAction, actor = null }: ActionReporter,
  db: PgExecutor,
  describe: () => ActionDetails,
  act: (changes: ActionChanges) => Promise<R>,
): Promise<R> {
  const changes: ActionChanges = { jobIds: new Set(), hasOthers: false };
  const hasChanges = (): boolean => changes.hasOthers || changes.jobIds.size > 0;
  const emit = (end: ActionEnd): void =>
    emitAction?.({
      type: "admin.action",
      ...describe(),
      actor,
      jobIds: [...changes.jobIds].toSorted((a, b) => a - b),
      ...end,
      inTransaction: isTransaction(db),
    });
  const result = await act(changes).catch((error: unknown): never => {
    if (hasChanges() || !isInvalidInput(error)) emit(describeError(error));
    throw error;
  });
  emit({ outcome: hasChanges() ? "changed" : "unchanged" });
  return result;
}

type ActionEnd = Pick<AdminActionEvent, "outcome" | "errorCode">;

function describeError(error: unknown): ActionEnd {
  const { code } = eventError(error);
  return { outcome: "errored", ...(code !== undefined && { errorCode: code }) };
}

const isInvalidInput = (error: unknown): boolean =>
  isQueueError(error) &&
  ["INVALID_OPTION", "INVALID_PAYLOAD", "UNKNOWN_JOB", "NOT_A_TRANSACTION"].includes(error.code);

/** A reporter for code that runs actions in its own transactions, one transaction at a time. */
interface DeferringReporter extends ActionReporter {
  /** Holds back the events of `transact` until it is known whether it has committed. */
  afterCommit<R>(transact: () => Promise<R>): Promise<R>;
}

export function createDeferringReporter({ emitAction, actor }: ActionReporter): DeferringReporter {
  const held: AdminActionEvent[] = [];
  const release = (end: Partial<AdminActionEvent>): void => {
    for (const event of held.splice(0)) emitAction?.({ ...event, ...end, inTransaction: false });
  };
  return {
    actor,
    emitAction: (event) => (event.inTransaction ? held.push(event) : emitAction?.(event)),
    async afterCommit(transact) {
      const result = await transact().catch((error: unknown): never => {
        release({ jobIds: [], ...describeError(error) });
        throw error;
      });
      release({});
      return result;
    },
  };
}
