/** Every use of the queue, with the grants that it needs. docs/schema.md lists them for users. */
import { APP_GRANTS, type Grant } from "./grants.js";

const ALL = "select, insert, update, delete";

/** What a role does with the queue. Each name completes the sentence "This role may not …". */
export const GRANTS = {
  "run jobs": [
    ["jobs", ALL],
    ["processed_keys", ALL],
    ["workers", ALL],
    ["controls", "select"],
    ["limits", "select, insert, update"],
    ["steps", ALL],
    ["messages", ALL],
    ["activity", ALL],
  ],
  "write the journal": [["journal", ALL]],
  "read the journal": [["journal", "select"]],
  "write output": [["output", "select, insert, delete"]],
  "read output": [["output", "select"]],
  "read the activity": [["activity", "select"]],
  "run schedules": [
    ["schedules", "select, insert, update"],
    ["jobs", "select (id, finished_at)"],
  ],
  "run user schedules": [["user_schedules", "select, update"]],
  "read user schedules": [["user_schedules", "select"]],
  "examine the queue": [
    ["jobs", "select"],
    ["workers", "select"],
    ["controls", "select"],
    ["schedules", "select"],
    ["limits", "select"],
    ["steps", "select"],
  ],
  ...APP_GRANTS,
} as const satisfies Readonly<Record<string, readonly Grant[]>>;

/** A use of the queue that needs grants of its own. */
export type Use = keyof typeof GRANTS;
