import type { FeatureSql } from "../engine/settle/sql.js";
import { needsFollowUpSql } from "../features/follow-ups/cancelled-sql.js";
import { failureFollowUpsSql } from "../features/follow-ups/sql.js";
import { JOURNAL_SQL } from "../features/journal/sql.js";
import { RESTART_JOB_SQL } from "../features/steps/sql/messages.js";
import { SUSPEND_JOB_SQL } from "../features/steps/sql/write.js";
import { badPayloadUpdateSql } from "../features/unreadable/sql.js";

/**
 * SQL fragments that features such as steps add to two kinds of statement: those that write job
 * outcomes, and those that delete old jobs. They are the same for all workers.
 */
export const FEATURE_SQL: FeatureSql = {
  wait: SUSPEND_JOB_SQL,
  restart: RESTART_JOB_SQL,
  leave: badPayloadUpdateSql,
  journal: JOURNAL_SQL,
  followUps: failureFollowUpsSql,
  mustKeepRowSql: needsFollowUpSql,
};
