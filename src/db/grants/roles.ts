/** The roles that `drizzle-queue sql --grants` prints, as described in docs/reference/roles.md. */
import { dollarQuote } from "../citus.js";
import type { TableNames } from "../table-names.js";
import { APP_GRANTS, type Grant } from "./grants.js";
import { GRANTS, type PrivilegedOperation, splitPrivileges } from "./required-grants.js";

/** A set of grants for one kind of process or person. */
export type Role = "enqueue" | "app" | "worker" | "viewer" | "operator";

type Operations = readonly PrivilegedOperation[];

/** This role is given to tenants, so it must neither read payloads nor change jobs. */
const ENQUEUE: Operations = ["enqueue", "reserve job ids", "recognize deleted jobs"];

const VIEWER: Operations = [
  "examine the queue",
  "find pruned jobs",
  "read user schedules",
  "read the activity",
  "read the journal",
  "read output",
];

const APP: Operations = [
  ...ENQUEUE,
  ...VIEWER,
  ...(Object.keys(APP_GRANTS) as (keyof typeof APP_GRANTS)[]),
  "store user schedules",
  "change jobs",
];

/** The operations that each role may perform. */
export const ROLES: Readonly<Record<Role, Operations>> = {
  enqueue: ENQUEUE,
  app: APP,
  worker: [
    ...APP,
    "run jobs",
    "run schedules",
    "run user schedules",
    "remove limit keys and throttles",
    "write the journal",
    "write output",
  ],
  viewer: VIEWER,
  operator: [
    ...APP,
    "run schedules",
    "remove schedules",
    "pause queues or change limits",
    "remove limit keys and throttles",
    "set throttles",
    "delete jobs",
    "erase tenants",
  ],
};

/**
 * SQL that gives an existing database role the grants of `role`. It is a single statement, so it is
 * atomic in `psql`, and drivers that send one statement at a time can run it in a migration.
 */
export function roleGrantsSql({ schema, prefix }: TableNames, role: Role, grantee: string): string {
  const to = `to "${grantee.replaceAll('"', '""')}";`;
  const grants = ROLES[role].flatMap((operation): readonly Grant[] => GRANTS[operation]);
  const objects = [...new Set(grants.map(([object]) => object))].sort();
  const statements = objects.map((object) => {
    const name = `"${schema}"."${prefix}${object}"`;
    const privileges = mergePrivileges(grants.filter(([other]) => other === object));
    const grant = `grant ${privileges} on ${object.endsWith("_seq") ? "sequence " : ""}${name} ${to}`;
    // An app that writes no output may lack this table.
    if (object !== "output") return grant;
    return `if to_regclass('${name.replaceAll("'", "''")}') is not null then\n    ${grant}\n  end if;`;
  });
  const body = [`grant usage on schema "${schema}" ${to}`, ...statements].join("\n  ");
  return `do ${dollarQuote(`\nbegin\n  ${body}\nend\n`)};`;
}

/** Joins the grants on one object. A privilege on the whole table replaces those on its columns. */
function mergePrivileges(grants: readonly Grant[]): string {
  const wanted = grants.flatMap(([, privileges]) => splitPrivileges(privileges));
  return ["usage", "select", "insert", "update", "delete"]
    .flatMap((privilege) => {
      const columns = new Set(
        wanted.flatMap((each) => (each.privilege === privilege ? [each.attname] : [])),
      );
      if (columns.size === 0) return [];
      return columns.has(null) ? privilege : `${privilege} (${[...columns].join(", ")})`;
    })
    .join(", ");
}
