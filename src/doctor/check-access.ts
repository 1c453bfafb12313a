import { type Finding, listText } from "../admin/report/finding.js";
import type { Executor } from "../drizzle/executor.js";
import { type Exposure, exposedObjects } from "../queries/server/exposed-objects.js";
import { findHiddenRows } from "../queries/server/hidden-rows.js";
import type { TableNames } from "../tables/table-names.js";
import type { Examined } from "./check.js";

/** Checks that the connected role sees all rows of the queue, and that strangers reach none. */
export async function checkAccess({ executor, tables }: Examined): Promise<readonly Finding[]> {
  return [
    ...(await checkRowSecurity(executor, tables)),
    ...checkExposure(await exposedObjects(executor, tables), tables),
  ];
}

async function checkRowSecurity(
  executor: Executor,
  tables: TableNames,
): Promise<readonly Finding[]> {
  const hidden = await findHiddenRows(executor, tables);
  if (hidden === undefined) return [];
  const fact = `${hidden.fact} Workers of this role miss them, and so do the other checks.`;
  return [{ level: "error", check: "row_security", fact, remedy: hidden.remedy }];
}

function checkExposure(all: readonly Exposure[], { schema }: TableNames): readonly Finding[] {
  const open = all.filter(({ kind, isClosed }) => kind !== "table" || !isClosed);
  /** The manual's way to let signed-in users enqueue, in a schema that is not served over HTTP. */
  const mayEnqueueOnly = ({ role, kind, controlsJobs }: Exposure): boolean =>
    role === "authenticated" && schema !== "public" && kind !== "function" && !controlsJobs;
  const harmful = open.filter((each) => !each.isClosed && !mayEnqueueOnly(each));
  if (harmful.length > 0)
    return [
      {
        level: "warning",
        check: "exposed",
        fact: `${reachText(harmful)} Supabase, Neon's Data API and PostgREST run the requests of browsers under such roles, so strangers may read payloads, add jobs or pause queues.`,
        remedy: `See that your app and its workers have grants of their own. Then have the owner run: ${revoking(open.filter((each) => !mayEnqueueOnly(each)))}`,
      },
    ];
  if (open.length === 0) return [];
  return [
    {
      level: "hint",
      check: "exposed",
      fact: `${reachText(open)} That shows no payload.`,
      remedy: `Unless these roles are meant to enqueue, have the owner run: ${revoking(open)}`,
    },
  ];
}

const distinct = (texts: readonly string[]): readonly string[] => [...new Set(texts)];

function reachText(exposures: readonly Exposure[]): string {
  const roles = distinct(exposures.map(({ role }) => (role === "public" ? "PUBLIC" : role)));
  const tablesFirst = exposures.toSorted((a, b) => b.kind.localeCompare(a.kind));
  return `${roles.join(", ")} can reach ${listText(distinct(tablesFirst.map(({ name }) => name)))}.`;
}

/** SQL that takes these privileges away: one statement for each kind of object, and for each membership. */
function revoking(exposures: readonly Exposure[]): string {
  const ofObjects = (["table", "sequence", "function"] as const).flatMap((kind) => {
    const own = exposures.filter((each) => each.kind === kind && each.membership === null);
    if (own.length === 0) return [];
    const names = distinct(own.map(({ name }) => name));
    const grantees = distinct(own.map(({ grantee }) => grantee));
    return [`revoke all on ${kind} ${names.join(", ")} from ${grantees.join(", ")};`];
  });
  const ofMemberships = exposures.flatMap(({ role, membership }) =>
    membership === null ? [] : [`revoke ${membership} from ${role};`],
  );
  return [...ofObjects, ...distinct(ofMemberships)].join(" ");
}
