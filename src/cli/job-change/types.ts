import type { ByTags, JobResult, QueueAdmin } from "../../admin/index.js";
import type { ResultMessages } from "../../admin/report/result-messages.js";
import type { JobOperation } from "../../admin/sql/change-jobs.js";
import type {
  AnyJobDefinitions,
  ByIdempotencyKey,
  StateFilter,
} from "../../admin-shared/arguments.js";
import type { PgDatabase } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import type { JobState } from "../../row/types.js";
import type { Command } from "../command.js";
import type { CorrectedPayload } from "../options/corrected-payload.js";

export interface JobCommandRequest {
  readonly admin: QueueAdmin;
  readonly db: PgDatabase;
  readonly tables: TableNames;
  readonly jobs: AnyJobDefinitions;
  readonly ids: readonly number[];
  /** True if the jobs were selected individually by id or idempotency key, not by a filter. */
  readonly isExplicitSelection: boolean;
  /** The state that a filter selects: `--status`, or else the first of the command's `states`. */
  readonly status: JobState;
  /** The job, if exactly one was selected by id or key. `ids` may also have its relatives. */
  readonly singleId?: number | undefined;
  /** Whether to leave a job alone that has begun to sleep since it was selected. */
  readonly skipScheduled?: boolean;
  /** The command-specific options that were passed, with their values. */
  readonly flags: ReadonlyMap<string, string | undefined>;
  readonly correction: CorrectedPayload | undefined;
}

/** A command-specific option, in addition to the common job filters. */
export interface CommandFlag {
  readonly name: string;
  readonly about: string;
  /** The placeholder for the option's value in the help. Omitted for boolean options. */
  readonly value?: string;
  /** Whether the option requires explicit job ids and is rejected with a filter. */
  readonly requiresIds?: boolean;
  /** The option is valid only together with at least one of these options. */
  readonly requiresOneOf?: readonly string[];
  /** An option that cannot be combined with this one. */
  readonly conflictsWith?: string;
}

/** A command that modifies jobs selected by id or by a filter. */
export interface JobChangeCommand<A extends string> extends Pick<Command, "about" | "examples"> {
  readonly name: string;
  /** The allowed values of `--status`. The first is the default. */
  readonly states: readonly [JobState, ...JobState[]];
  /**
   * The default for `--status` when jobs are selected with `--ordering-key` or `--tag`.
   * @default the first of `states`
   */
  readonly defaultStatusFilter?: readonly StateFilter[];
  /** Whether the command affects when, or whether, a job that is due later runs. */
  readonly changesSchedule?: boolean;
  /** Whether the command affects the parents and children of the selected jobs. */
  readonly affectsRelatives?: boolean;
  readonly flags?: readonly CommandFlag[];
  /** Finds the job of `--name` and `--key`. @default only a job that is still stored */
  readonly findByKey?: (
    request: Omit<JobCommandRequest, "ids">,
    key: ByIdempotencyKey,
  ) => Promise<readonly number[]>;
  /** Validates the options, and returns the operation that a dry run tries and `change` applies. */
  readonly prepare: (request: JobCommandRequest) => JobOperation<A>;
  readonly change: (
    request: JobCommandRequest,
    operation: JobOperation<A>,
  ) => Promise<readonly JobResult<A>[]>;
  readonly messages: ResultMessages<A>;
  /**
   * Overrides whether a job's result causes exit code 1. For example, an already finished job is no
   * failure if the user is also cancelling its children.
   */
  readonly isFailure?: (answer: A, request: JobCommandRequest) => boolean | undefined;
  /** Returns a warning for the dry run. */
  readonly warn?: (request: JobCommandRequest) => Promise<string | undefined>;
  /** Returns notes about what the command did not affect, such as keys. */
  readonly describeRelatedJobs?: (
    request: JobCommandRequest,
    results: readonly JobResult<A>[],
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
