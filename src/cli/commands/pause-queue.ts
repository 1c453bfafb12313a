import { shellWord } from "../../admin/shell-word.js";
import { defineNameChange } from "../define-name-change.js";

export const pauseQueue = defineNameChange({
  kind: "queue",
  about: `Lets no worker claim from a queue until it is resumed, over any restart.
Jobs can be enqueued meanwhile, and wait. Handlers that run go on.`,
  examples: ["pause-queue mails"],
  async change(admin, tx, name) {
    const answer = await admin.pauseQueue(tx, name);
    const texts = {
      paused: "paused",
      unchanged: "it was paused before",
      paused_unknown: `paused, but no open job and no worker has such a queue. Is it misspelt? To undo: drizzle-queue resume-queue ${shellWord(name)}`,
    };
    return { answer, text: texts[answer], isWrong: answer === "paused_unknown" };
  },
});
