import { defineChange } from "../define-change.js";

export const runNow = defineChange({
  name: "run-now",
  about: `Makes jobs due that wait for their time: for a delay, for their next attempt, or in a sleep,
which ends then. A job that waits for a message or for other jobs runs once more, and goes on if
that wait is gone from its code.`,
  examples: ["run-now 4711", "run-now --name report"],
  states: ["queued"],
  change: ({ admin, db, ids }) => admin.runNowMany(db, ids),
  meanings: {
    due: { text: "it starts when a worker has room" },
    blocked: { text: "it is due, and waits for an earlier job of its ordering key" },
    waits: {
      text: "it runs once more, and goes on if its code no longer waits for a message or for other jobs",
    },
    running: { text: "nothing to do: it is running" },
    ended: { text: "nothing was changed: it has ended; see drizzle-queue requeue", isWrong: true },
    busy: { text: "nothing was changed: a transaction holds its row; try again", isWrong: true },
    missing: { text: "there is no such job", isWrong: true },
  },
});
