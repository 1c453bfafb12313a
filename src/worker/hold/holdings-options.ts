import type { InContext } from "../../context/capture-context.js";
import type { ClaimedJob } from "../../queries/claim/claimed-row.js";
import type { OrderingKey } from "../../queries/ordering/unblock-heads.js";
import type { CheckedHandlers } from "../attempt/check-handlers.js";
import type { FollowUpAdmission } from "../attempt/follow-up.js";
import type { RunJob } from "../attempt/run-job.js";
import type { OutcomesOptions } from "../settle/outcomes.js";

/** What the holdings of a worker are made with. */
export interface HoldingsOptions
  extends FollowUpAdmission,
    Pick<
      OutcomesOptions,
      "retention" | "journalWorker" | "onCancelled" | "activity" | "emit" | "hearsSteps"
    > {
  readonly concurrency: number;
  readonly shortestLeaseMs: number;
  readonly maxPayloadBytes: number;
  readonly workerId: string;
  readonly runJob: RunJob;
  /** The async context in which each handler starts. @default that in which the holdings are created */
  readonly inContext?: InContext | undefined;
  /** Which of them take many jobs at once. @default none does */
  readonly handlers?: CheckedHandlers | undefined;
  /** The priority of a job that was passed over, if any: jobs in line that are not more urgent leave free slots to it. */
  readonly yieldsTo: () => number | undefined;
  /** Whether no job of a queue is to start. */
  readonly isPaused: (queue: string) => boolean;
  /** Whether only so many jobs of a queue may run at once, in all workers. */
  readonly isBounded: (queue: string) => boolean;
  /** Whether outcomes get through to the server, as far as is known. */
  readonly canSettle: () => boolean;
  /** There is an outcome to write, or room for jobs. */
  readonly onChange: () => void;
  readonly onClaimed: (count: number) => void;
  /** A job that has an ordering key is out of this worker's hands, and has ended, as far as is known. */
  readonly onOrderedEnd: (key: OrderingKey) => void;
  /** A job is out of this worker's hands. */
  readonly onLeft: (job: ClaimedJob) => void;
}
