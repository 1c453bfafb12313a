import { USUAL_STATES } from "../../admin/job-keys.js";
import { SKIP_MEANINGS } from "../../admin/report/change-meanings.js";
import { defineChange } from "../define-change.js";

export const skip = defineChange({
  name: "skip",
  about: "Releases the ordering keys that failed jobs hold. The jobs stay failed.",
  examples: ["skip 4711", "skip --name book"],
  states: ["failed"],
  statesOfKey: USUAL_STATES.skip,
  change: ({ admin, db, ids }) => admin.skipMany(db, ids),
  meanings: SKIP_MEANINGS,
});
