import { RUN_NOW_MEANINGS } from "../../admin/report/change-meanings.js";
import { defineChange } from "../define-change.js";

export const runNow = defineChange({
  name: "run-now",
  about: `Makes jobs due that wait for their time: for a delay, for their next attempt, or in a sleep,
which ends then. A job that waits for a message or for other jobs runs once more, and goes on if
that wait is gone from its code.`,
  examples: ["run-now 4711", "run-now --name report"],
  states: ["queued"],
  change: ({ admin, db, ids }) => admin.runNowMany(db, ids),
  meanings: RUN_NOW_MEANINGS,
});
