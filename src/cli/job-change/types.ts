import type { ByTags } from "../../admin/index.js";
import type { UnknownRecord } from "../../base/options.js";
import type { ChangeOutcome } from "../../operator/bulk/carry-out.js";
import type { ChangePlan, ChangeScope, JobChange } from "../../operator/bulk/plan.js";
import type { ResultMessages } from "../../operator/text/result-messages.js";
import type { JobState } from "../../row/types.js";
import type { Command, CommandOption } from "../command.js";

export interface JobCommandRequest extends ChangeScope {
  readonly options: UnknownRecord;
  /** The selected jobs, without their relatives. */
  readonly ids: readonly number[];
  /** True if the jobs were selected individually by id or idempotency key, not by a filter. */
  readonly isExplicitSelection: boolean;
  /** The state that a filter selects: `--status`, or else the first of the command's `states`. */
  readonly status: JobState;
  /** The parsed `--payload`, if it was passed. */
  readonly payload: unknown;
}

/** A command-specific option, in addition to the common job filters. */
export interface CommandFlag extends CommandOption {
  /** Whether the option requires explicit job ids and is rejected with a filter. */
  readonly requiresIds?: boolean;
  /** The option is valid only together with at least one of these options. */
  readonly requiresOneOf?: readonly string[];
  /** An option that cannot be combined with this one. */
  readonly conflictsWith?: string;
}

export interface ConfirmedChange {
  readonly change: JobChange;
  /** What to add to the note of each job with a result. */
  readonly notesByResult?: Readonly<Record<string, string>>;
}

/** A command that modifies jobs selected by id or by a filter. */
export interface JobChangeCommand extends Pick<Command, "about" | "examples"> {
  readonly name: JobChange["action"];
  /** The allowed values of `--status`. The first is the default. */
  readonly states: readonly [JobState, ...JobState[]];
  /** Whether the command affects when, or whether, a job that is due later runs. */
  readonly changesSchedule?: boolean;
  readonly flags?: Readonly<Record<string, CommandFlag>>;
  /** @throws {UsageError} If the command's own options are invalid. */
  readonly toChange: (request: JobCommandRequest) => JobChange;
  /** Asks the command's own questions. @throws {UsageError} If the operator declines. */
  readonly confirm?: (request: JobCommandRequest, plan: ChangePlan) => Promise<ConfirmedChange>;
  readonly messages: ResultMessages<string>;
  /**
   * Overrides whether a job's result causes exit code 1. For example, an already finished job is no
   * failure if the user is also cancelling its children.
   */
  readonly isFailure?: (answer: string, request: JobCommandRequest) => boolean | undefined;
  /** Returns notes about what the command did not affect, such as keys. */
  readonly describeRelatedJobs?: (
    request: JobCommandRequest,
    outcome: ChangeOutcome,
  ) => Promise<readonly string[]>;
  /**
   * Returns notes about jobs that the filter missed, and how to include them.
   *
   * @param status The state that the filter selected, unless it has only tags.
   * @param countRemaining Counts the unprocessed jobs in a state that match the other filters.
   * @param isStateSettled Whether the operator passed `--status`, and it matched some jobs.
   */
  readonly describeUnmatched?: (
    status: ByTags["status"],
    countRemaining: (status: JobState) => Promise<number>,
    isStateSettled: boolean,
  ) => Promise<readonly string[]>;
}
