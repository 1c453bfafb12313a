/** `doctor` checks for access by untrusted roles, and for missing grants. */

import type { Grant } from "../../db/grants/grants.js";
import type { PrivilegedOperation } from "../../db/grants/required-grants.js";
import { allowsAllRowsSql, allTables } from "../../db/grants/row-security.js";
import { pgTextArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { enqueueFunctionNames } from "../../enqueue/sql-function.js";
import { formatList } from "../../feature-admin/format.js";
import {
  describeMissingGrants,
  findMissingObjects,
  type MissingObjects,
  requiredGrants,
} from "../../row/installed.js";
import { type DoctorContext, type Finding } from "./finding.js";

/** Checks that untrusted roles see no rows of the queue. */
export async function checkAccess(queue: DoctorContext): Promise<readonly Finding[]> {
  const { schema } = queue.tables;
  const exposures = await findUntrustedGrants(queue);
  const open = exposures.filter(({ kind, isRestricted }) => kind !== "table" || !isRestricted);
  /**
   * Whether the grant does no more than let signed-in users enqueue jobs. That is a supported
   * setup, except in the `public` schema, because Supabase exposes `public` over HTTP.
   */
  const mayEnqueueOnly = ({ role, kind, controlsJobs }: UntrustedGrant): boolean =>
    role === "authenticated" && schema !== "public" && kind !== "function" && !controlsJobs;
  const harmful = open.filter((each) => !each.isRestricted && !mayEnqueueOnly(each));
  if (harmful.length > 0) {
    const fact = `${describeGrants(harmful)} Supabase, Neon's Data API and PostgREST use these roles for browser requests, so untrusted users may be able to read payloads, enqueue jobs or pause queues.`;
    const remedy = `Make sure your app and workers have their own grants. Then have the owner run: ${buildRevokeSql(open.filter((each) => !mayEnqueueOnly(each)))}`;
    return [{ level: "warning", check: "exposed", fact, remedy }];
  }
  if (open.length === 0) return [];
  const fact = `${describeGrants(open)} No payloads are exposed.`;
  const remedy = `Unless these roles are meant to enqueue, have the owner run: ${buildRevokeSql(open)}`;
  return [{ level: "hint", check: "exposed", fact, remedy }];
}

const distinct = (texts: readonly string[]): readonly string[] => [...new Set(texts)];

function describeGrants(exposures: readonly UntrustedGrant[]): string {
  const roles = distinct(exposures.map(({ role }) => (role === "public" ? "PUBLIC" : role)));
  const tablesFirst = exposures.toSorted((a, b) => b.kind.localeCompare(a.kind));
  return `${roles.join(", ")} can access ${formatList(distinct(tablesFirst.map(({ name }) => name)))}.`;
}

/** Builds one REVOKE statement per object kind and one per role membership. */
function buildRevokeSql(exposures: readonly UntrustedGrant[]): string {
  const objectRevokes = (["table", "sequence", "function"] as const).flatMap((kind) => {
    const directGrants = exposures.filter((each) => each.kind === kind && each.membership === null);
    if (directGrants.length === 0) return [];
    const names = distinct(directGrants.map(({ name }) => name));
    const grantees = distinct(directGrants.map(({ grantee }) => grantee));
    return [`revoke all on ${kind} ${names.join(", ")} from ${grantees.join(", ")};`];
  });
  const membershipRevokes = exposures.flatMap(({ role, membership }) =>
    membership === null ? [] : [`revoke ${membership} from ${role};`],
  );
  return [...objectRevokes, ...distinct(membershipRevokes)].join(" ");
}

/** The roles that Supabase, Neon and PostgREST use for browser requests. */
const WEB_CLIENT_ROLES = ["anon", "anonymous", "web_anon", "authenticated"];

/**
 * A grant that gives PUBLIC or a browser role access to one of the queue's database objects. All
 * names are quoted for use in SQL.
 */
interface UntrustedGrant {
  readonly role: string;
  readonly kind: "table" | "sequence" | "function";
  readonly name: string;
  /** The role that was granted the privilege: `role` itself, `public`, or an inherited role. */
  readonly grantee: string;
  /**
   * The role membership through which `role` inherits the privilege, and which must be revoked to
   * remove it. Null if the privilege is not inherited.
   */
  readonly membership: string | null;
  /** Whether row-level security restricts this role on the table (or the sequence's table). */
  readonly isRestricted: boolean;
  /** Whether the role may read payloads, or change the status of jobs. */
  readonly controlsJobs: boolean;
}

/**
 * PostgreSQL may test the privilege of every role before it compares the names. Passing the OID
 * avoids an error if one of those roles is dropped meanwhile.
 */
const UNTRUSTED_ROLES_SQL = `
  select oid, rolname::text, quote_ident(rolname) as role, rolsuper or rolbypassrls as bypasses
  from pg_roles where rolname = any($roles::text::text[]) and has_schema_privilege(oid, $schema::text, 'usage')
  union all select null, 'public', 'public', false where has_schema_privilege('public'::name, $schema::text, 'usage')`;

/**
 * The queue's tables, sequences and functions, with their ACLs. Only SECURITY DEFINER functions
 * matter, since others are limited by the caller's table privileges.
 */
const QUEUE_OBJECTS_SQL = `
  select 'table' as kind, format('%I.%I', $schema::text, relname) as name, oid as table_oid,
    coalesce(relacl, acldefault('r', relowner))
      || array(select unnest(attacl) from pg_attribute where attrelid = relation.oid and not attisdropped) as acl
  from relation
  union all
  select 'sequence', format('%I.%I', $schema::text, owned.relname), relation.oid, coalesce(owned.relacl, acldefault('s', owned.relowner))
  from relation join pg_depend on refclassid = 'pg_class'::regclass::oid and refobjid = relation.oid and classid = 'pg_class'::regclass::oid
    join pg_class as owned on owned.oid = objid and owned.relkind = 'S'
  union all
  select 'function', format('%I.%I(%s)', $schema::text, proname, oidvectortypes(proargtypes)), null, coalesce(proacl, acldefault('f', proowner))
  from pg_proc
  where prosecdef and proname = any($functions::text::text[]) and pronamespace = (select oid from pg_namespace where nspname = $schema::text)`;

const GRANTEES_SQL = `
  select grantee from aclexplode(acl)
  union select oid from pg_roles where kind <> 'function' and rolname in ('pg_read_all_data', 'pg_write_all_data')`;

const RLS_CHECK_ARGUMENTS = { table: "relation.oid", role: "untrusted.oid", command: "letter" };
/**
 * SQL that tests whether row-level security restricts an untrusted role on a table. Any policy with
 * a condition is assumed to be an adequate restriction. A policy that allows all rows is not.
 */
const IS_RESTRICTED_BY_RLS_SQL = `exists (
  select from relation
  where relation.oid = table_oid and relrowsecurity and not bypasses
    and (relforcerowsecurity or pg_has_role(untrusted.oid, relowner, 'usage') is not true)
    and not exists (select from unnest('{r,a,w,d}'::text[]) as letter where ${allowsAllRowsSql(RLS_CHECK_ARGUMENTS)}))`;

const FIND_UNTRUSTED_GRANTS = statement(
  "find_untrusted_grants",
  `
  with relation as (
    select * from pg_class where oid in (select to_regclass(name)::oid from unnest($tables::text::text[]) as name)
  )
  select json_build_object('role', role, 'kind', kind, 'name', name,
    'grantee', case grantee when 0::oid then 'public' else quote_ident(pg_get_userbyid(grantee)) end,
    'membership', quote_ident(pg_get_userbyid(roleid)), 'isRestricted', ${IS_RESTRICTED_BY_RLS_SQL},
    'controlsJobs', has_column_privilege(rolname::name, $jobs::text, 'payload', 'select')
      or has_column_privilege(rolname::name, $jobs::text, 'status', 'update'))::text as exposure
  from (${UNTRUSTED_ROLES_SQL}) as untrusted cross join (${QUEUE_OBJECTS_SQL}) as object cross join lateral (${GRANTEES_SQL}) as granted
    left join pg_auth_members on member = untrusted.oid and grantee <> untrusted.oid and pg_has_role(roleid, nullif(grantee, 0::oid), 'usage')
  where grantee = 0::oid or pg_has_role(untrusted.oid, nullif(grantee, 0::oid), 'usage')
  order by role, name`,
);

/** Finds the queue objects that untrusted roles can access. Reads only the system catalogs. */
async function findUntrustedGrants(queue: DoctorContext): Promise<readonly UntrustedGrant[]> {
  const { executor, tables } = queue;
  const values = {
    roles: pgTextArray(WEB_CLIENT_ROLES),
    schema: tables.schema,
    tables: pgTextArray(allTables(tables)),
    jobs: tables.jobs,
    functions: pgTextArray(enqueueFunctionNames(tables)),
  };
  const rows = await executor.run(FIND_UNTRUSTED_GRANTS(tables, values));
  return rows.map(({ exposure }): UntrustedGrant => JSON.parse(String(exposure)));
}

/**
 * Used to infer what a role is meant to do. Each entry is an operation and a grant that no other
 * operation needs. For example, a role that may insert into the workers table is meant to run jobs.
 */
const GRANT_BY_OPERATION: readonly (readonly [use: PrivilegedOperation, evidence: Grant])[] = [
  ["run jobs", ["workers", "insert"]],
  ["write output", ["output", "insert"]],
  ["debounce with limit keys", ["jobs", "update (limit_key)"]],
];

/** The roles that have a direct grant on the jobs table or one of its columns. */
const LIST_GRANTEES = statement(
  "list_grantees",
  `
  select rolname::text as role from pg_roles where oid in (
    select refobjid from pg_shdepend
    where dbid = (select oid from pg_database where datname = current_database())
      and classid = 'pg_class'::regclass::oid and deptype = 'a' and objid = (
        select pg_class.oid from pg_class join pg_namespace on pg_namespace.oid = relnamespace
        where nspname = $schema::text::name and relname = $jobs::text::name
      )
  ) order by rolname limit 50`,
);

/**
 * Reports roles with incomplete grants, such as a worker role that lacks access to a table added by
 * an upgrade. Checks the roles that have a grant on the jobs table, not only the connected role.
 */
export async function checkGrants(queue: DoctorContext): Promise<readonly Finding[]> {
  const { executor, tables } = queue;
  const values = { schema: tables.schema, jobs: `${tables.prefix}jobs` };
  const roles = await executor.run(LIST_GRANTEES(tables, values));
  const wanted = GRANT_BY_OPERATION.flatMap(([use, identifyingGrant]) => [
    identifyingGrant,
    ...requiredGrants([use]),
  ]);
  const byRole = await Promise.all(
    roles.map(({ role }) => findMissingObjects(executor, tables, wanted, String(role))),
  );
  return byRole.flatMap((missing) => {
    const uses = GRANT_BY_OPERATION.flatMap(([use, identifyingGrant]) =>
      missing.grants.includes(identifyingGrant) ? [] : [use],
    );
    return reportMissingGrants("warning", missing, tables, uses);
  });
}

/**
 * Reports the grants that a role lacks for the operations listed in `uses`, such as running jobs.
 */
export function reportMissingGrants(
  level: Finding["level"],
  missing: MissingObjects,
  tables: TableNames,
  uses: readonly PrivilegedOperation[],
): readonly Finding[] {
  const problem = describeMissingGrants(missing, tables, uses);
  if (problem === undefined) return [];
  const fact = `The role ${missing.role} lacks grants that it needs to ${problem.uses}.`;
  return [{ level, check: "privileges", fact, remedy: problem.remedy }];
}
