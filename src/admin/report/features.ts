/** The sentences of the features, and the rules behind them, for reports, the command line and the dashboard. */
export { ACTIVITY_PERIODS, periodNamed, REPORT_DELAY } from "../../features/activity/operate.js";
export { backlogText } from "../../features/backlog/operate.js";
export { journalText } from "../../features/journal/operate.js";
export {
  fullKeyText,
  holdText,
  limitReasons,
  limitText,
  overrideText,
  subjectText,
  waitingText,
} from "../../features/limits/operate.js";
export type { HeldUpKey } from "../../features/ordering/operate.js";
export { progressText } from "../../features/progress/operate.js";
export {
  isOverdue,
  noneWithoutGrant,
  type StoredSchedule,
} from "../../features/schedules/operate.js";
export {
  type StoredStep,
  stepErrorText,
  stepStateText,
  stepsOfJob,
  waitText,
} from "../../features/steps/operate.js";
