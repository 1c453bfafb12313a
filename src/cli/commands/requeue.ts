import { REQUEUE_MEANINGS } from "../../admin/report/change-meanings.js";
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
  meanings: REQUEUE_MEANINGS,
  excuses: (answer, { areNamed }) => answer === "replaced" && !areNamed,
});
