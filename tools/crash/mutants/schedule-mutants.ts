import type { Mutant } from "./mutant.js";

const ADVANCE_SCHEDULES_CODE = "await advanceUserSchedules(executor, tables, outcomes);";
const COMMIT_CODE = 'await executor.run({ name: "commit", text: "commit and chain", values: [] });';

/** Mutants of schedules, caught by the scenarios in tools/crash/schedules. */
export const SCHEDULE_MUTANTS: readonly Mutant[] = [
  {
    name: "jobs are committed before their user schedules advance",
    changes: [[ADVANCE_SCHEDULES_CODE, COMMIT_CODE + ADVANCE_SCHEDULES_CODE]],
    expects: ["S2"],
  },
  {
    name: "updating a schedule drops its due occurrences",
    changes: [["then stored.last_due_at", "then excluded.last_due_at"]],
    expects: ["S1"],
  },
  {
    name: "unschedule removes the schedules of all keys",
    changes: [["and key = $key::text and ", "and "]],
    expects: ["S1"],
  },
  {
    name: "a schedule advances only to its first missed occurrence",
    changes: [["times.at(-1) ??", "times.at(0) ??"]],
    expects: ["S2"],
  },
  {
    name: "missed occurrences are not capped",
    changes: [["rules.maxDueOccurrences", "Infinity"]],
    expects: ["S2"],
  },
];
