/**
 * The grants that each queue operation requires. Checks ask for single operations, and `roles.ts`
 * combines them into the roles of docs/reference/roles.md.
 */
import { APP_GRANTS, type Grant } from "./grants.js";

const ALL_PRIVILEGES = "select, insert, update, delete";

/** Grants by operation. Each key completes the message "This role may not …". */
export const GRANTS = {
  "run jobs": [
    ["jobs", ALL_PRIVILEGES],
    ["processed_keys", ALL_PRIVILEGES],
    ["workers", ALL_PRIVILEGES],
    ["controls", "select"],
    ["limits", "select, insert, update"],
    ["steps", ALL_PRIVILEGES],
    ["messages", ALL_PRIVILEGES],
    ["activity", ALL_PRIVILEGES],
  ],
  "remove limit keys and throttles": [["limits", "select, delete"]],
  "set throttles": [["limits", "select, insert"]],
  "write the journal": [["journal", ALL_PRIVILEGES]],
  "read the journal": [["journal", "select"]],
  "write output": [["output", "select, insert, delete"]],
  "read output": [["output", "select"]],
  "read the activity": [["activity", "select"]],
  "run schedules": [
    ["schedules", "select, insert, update"],
    ["jobs", "select (id, finished_at)"],
  ],
  "remove schedules": [["schedules", "select, delete"]],
  "run user schedules": [["user_schedules", "select, update"]],
  "read user schedules": [["user_schedules", "select"]],
  "store user schedules": [["user_schedules", ALL_PRIVILEGES]],
  "reserve job ids": [["jobs_id_seq", "usage"]],
  "recognize deleted jobs": [["processed_keys", "select (deleted_outcome, deleted_job_id)"]],
  "find pruned jobs": [["processed_keys", "select"]],
  "change jobs": [
    ["jobs", "select, update"],
    ["steps", ALL_PRIVILEGES],
  ],
  "pause queues or change limits": [["controls", ALL_PRIVILEGES]],
  "delete jobs": [
    ["jobs", "select, update, delete"],
    ["processed_keys", "select, insert, update"],
    ["steps", "select, delete"],
    ["journal", "select, delete"],
    ["output", "select, delete"],
  ],
  // In addition to the grants for deleting jobs.
  "erase tenants": [
    ["processed_keys", "delete"],
    ["workers", "select"],
    ["controls", "select, delete"],
    ["limits", "select, update, delete"],
    ["messages", "select, delete"],
    ["user_schedules", "select, delete"],
  ],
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

/** A queue operation that requires its own set of grants. */
export type PrivilegedOperation = keyof typeof GRANTS;

/** A privilege on a whole table, or on the column `attname`. */
export interface SinglePrivilege {
  readonly privilege: string;
  readonly attname: string | null;
}

/** Splits `insert, select (id, name)` into single privileges. */
export const splitPrivileges = (privileges: string): readonly SinglePrivilege[] =>
  [...privileges.matchAll(/(\w+)(?: \((.*?)\))?/g)].flatMap(([, privilege = "", columns]) =>
    (columns?.split(", ") ?? [null]).map((attname) => ({ privilege, attname })),
  );
