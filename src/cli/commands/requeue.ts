import { defineChange } from "../define-change.js";

export const requeue = defineChange({
  name: "requeue",
  about: `Makes failed or cancelled jobs queued again: due at once, and with all their attempts.
Of their steps, what has succeeded stays. Jobs of their steps that failed are queued again too.
A filter skips the jobs whose run could be a second effect, and says why. By their ids they run.
--anew and --from repeat what their steps have done, so they take ids and no filter.`,
  examples: ["requeue 4711", "requeue --status failed --name report", "requeue 4711 --from charge"],
  flags: [
    { name: "anew", about: "run all steps again, with other keys", takesIds: true },
    {
      name: "from",
      value: "step",
      about: "run this step and all later ones again, with other keys",
      takesIds: true,
      excludes: "anew",
    },
    {
      name: "reuse-results",
      about: "with --anew or --from: keep the results of children done under a key",
      needs: ["anew", "from"],
    },
  ],
  states: ["failed", "cancelled"],
  change: ({ admin, db, ids, areNamed, flags }) =>
    admin.requeueMany(db, ids, {
      anew: flags.has("anew"),
      from: flags.get("from"),
      evenIfHandled: areNamed,
      reuseResults: flags.has("reuse-results"),
    }),
  meanings: {
    requeued: { text: "it starts when a worker has room" },
    open: { text: "nothing to do: it is queued or running" },
    done: { text: "nothing was changed: it is done; enqueue another one", isWrong: true },
    handled: {
      text: "skipped: its parent does not need it any more",
      advice:
        "skipped, since a run could be a second effect, such as a charge after an invoice. To run such a job anyway, requeue it by its id.",
    },
    gave_up: {
      text: "skipped: it may have undone earlier steps",
      advice:
        "skipped, since such a job would go on as if its earlier steps still held. Requeue it by its id: with --anew if it has undone them.",
    },
    replaced: {
      text: "it stays cancelled: its parent began anew, and has replaced it",
      isWrong: ({ areNamed }) => areNamed,
    },
    keys_taken: {
      text: "nothing was changed: it may have undone children that would not run again",
      advice:
        "the new steps would get the old results of these children. If the job has undone their work, enqueue another job whose children have other keys. If their results still hold, add --reuse-results.",
      isWrong: true,
    },
    no_such_step: {
      text: "nothing was changed: it has no step of this name",
      advice: '"drizzle-queue job <id>" lists all steps of a job.',
      isWrong: true,
    },
    outdated: {
      text: "nothing was changed: it is debounced, and a later one of its key has newer data",
      isWrong: true,
    },
    unknown: {
      text: "nothing was changed: it is debounced, and no table tells whether a later one of its key has run; enqueue it again",
      isWrong: true,
    },
    busy: {
      text: "nothing was changed: a transaction holds a row that it needs, or its parent is running; try again",
      isWrong: true,
    },
    missing: { text: "there is no such job", isWrong: true },
  },
});
