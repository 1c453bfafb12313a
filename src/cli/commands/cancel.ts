import { USUAL_STATES } from "../../admin/job-keys.js";
import { CANCEL_MEANINGS } from "../../admin/report/change-meanings.js";
import { defineChange } from "../define-change.js";

/** So many jobs that go on are named. */
const MOST_NAMED = 10;

const WITH_CHILDREN = "with-children";

export const cancel = defineChange({
  name: "cancel",
  about: `Cancels jobs that wait, and asks the workers of running ones to end them.
--ordering-key means both, and a failed job that holds the key, unless --status says otherwise.`,
  examples: ["cancel 4711 4712", "cancel --name report --queue default"],
  states: ["queued", "running"],
  statesOfKey: USUAL_STATES.cancel,
  flags: [{ name: WITH_CHILDREN, about: "also the jobs that their steps have enqueued" }],
  async change({ admin, db, ids, flags }) {
    const children = flags.has(WITH_CHILDREN) ? await admin.listOpenChildren(db, ids) : [];
    return admin.cancelMany(db, [...new Set([...ids, ...children])]);
  },
  meanings: CANCEL_MEANINGS,
  // With the flag it is mostly a second call, for the jobs that the first one has named.
  excuses: (answer, { flags }) => answer === "ended" && flags.has(WITH_CHILDREN),
  async remarksOnJobs({ admin, db, ids, flags }) {
    if (flags.has(WITH_CHILDREN)) return [];
    const given = new Set(ids);
    const children = await admin.listOpenChildren(db, ids);
    const left = children.filter((id) => !given.has(id));
    if (left.length === 0) return [];
    const more = left.length > MOST_NAMED ? ` and ${left.length - MOST_NAMED} more` : "";
    return [
      `Jobs of their steps go on: ${left.slice(0, MOST_NAMED).join(", ")}${more}. With --with-children they are cancelled too.`,
    ];
  },
  async remarksOn(status, findLeft) {
    const running = await findLeft("running");
    const queued = status === "queued" ? await findLeft("queued") : 0;
    return [
      ...(running === 0
        ? []
        : [`Running, and not asked to end: ${running}. The same with --status running asks them.`]),
      ...(queued === 0
        ? []
        : [`Queued since this command began: ${queued}. Call it again, or pause the queue first.`]),
    ];
  },
});
