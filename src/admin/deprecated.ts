/** The deprecated names of the admin API (docs/reference/deprecated.md). */
import type { LimitStateAdmin } from "../features/limits/admin.js";
import type { OrderingAdmin } from "../features/ordering/admin.js";
import type { JobResult } from "./change-jobs.js";
import type { DeleteResult } from "./delete/delete-sql.js";
import type { RequeueResult } from "./requeue/sql.js";
import type { RescheduleResult } from "./reschedule.js";
import type { CancelResult, RunNowResult, SkipResult } from "./sql/change-jobs.js";
import type { PauseResult } from "./sql/queue-controls.js";

/** The former names of renamed methods. */
export interface DeprecatedMethods {
  /** @deprecated Use `listThrottles`. */
  listHolds: LimitStateAdmin["listThrottles"];
  /** @deprecated Use `clearThrottle`. */
  endHold: LimitStateAdmin["clearThrottle"];
  /** @deprecated Use `listSaturatedKeys`. */
  readonly listFullKeys: LimitStateAdmin["listSaturatedKeys"];
  /** @deprecated Use `listBlockedKeys`. */
  readonly listHeldUpKeys: OrderingAdmin["listBlockedKeys"];
}

export const aliasDeprecatedMethods = (
  admin: LimitStateAdmin & OrderingAdmin,
): DeprecatedMethods => ({
  listHolds: admin.listThrottles,
  endHold: admin.clearThrottle,
  listFullKeys: admin.listSaturatedKeys,
  listHeldUpKeys: admin.listBlockedKeys,
});

/** @deprecated Use {@link CancelResult}. */
export type CancelAnswer = CancelResult;

/** @deprecated Use {@link DeleteResult}. */
export type DeleteAnswer = DeleteResult;

/** @deprecated Use {@link JobResult}. */
export type JobAnswer<A> = JobResult<A>;

/** @deprecated Use {@link PauseResult}. */
export type PauseAnswer = PauseResult;

/** @deprecated Use {@link RequeueResult}. */
export type RequeueAnswer = RequeueResult;

/** @deprecated Use {@link RescheduleResult}. */
export type RescheduleAnswer = RescheduleResult;

/** @deprecated Use {@link RunNowResult}. */
export type RunNowAnswer = RunNowResult;

/** @deprecated Use {@link SkipResult}. */
export type SkipAnswer = SkipResult;
