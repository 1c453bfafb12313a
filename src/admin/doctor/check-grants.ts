import type { Grant, Use } from "../../db/grants.js";
import { template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { findMissing, grantsOf, type Missing, refusalOf } from "../../row/installed.js";
import type { Examined, Finding } from "./finding.js";

/** A role that has one of these grants is meant for its use, since no other use needs that grant. */
const SIGNS: readonly (readonly [use: Use, sign: Grant])[] = [
  ["run jobs", ["workers", "insert"]],
  ["debounce with limit keys", ["jobs", "update (limit_key)"]],
];

/** The roles that have a grant of their own on the jobs table, or on one of its columns. */
const granteesText = `
  select rolname::text as role from pg_roles where oid in (
    select refobjid from pg_shdepend
    where dbid = (select oid from pg_database where datname = current_database())
      and classid = 'pg_class'::regclass and deptype = 'a' and objid = (
        select pg_class.oid from pg_class join pg_namespace on pg_namespace.oid = relnamespace
        where nspname = $schema::text::name and relname = $jobs::text::name
      )
  ) order by rolname limit 50`;

/** Finds the roles that have a part of the grants for a use, as after an upgrade, whichever role asks. */
export async function checkGrants({ executor, tables }: Examined): Promise<readonly Finding[]> {
  const grantees = await executor.run(
    template("list_grantees", granteesText, tables).bind({
      schema: tables.schema,
      jobs: `${tables.prefix}jobs`,
    }),
  );
  const wanted = SIGNS.flatMap(([use, sign]) => [sign, ...grantsOf([use])]);
  const findings: Finding[] = [];
  for (const { role } of grantees) {
    const missing = await findMissing(executor, tables, wanted, String(role));
    const uses = SIGNS.flatMap(([use, sign]) => (missing.grants.includes(sign) ? [] : [use]));
    findings.push(...missingGrants("warning", missing, tables, uses));
  }
  return findings;
}

/** Reports the grants that a role lacks for these uses. */
export function missingGrants(
  level: Finding["level"],
  missing: Missing,
  tables: TableNames,
  uses: readonly Use[],
): readonly Finding[] {
  const refusal = refusalOf(missing, tables, uses);
  if (refusal === undefined) return [];
  const fact = `The role ${missing.role} lacks grants that it needs to ${refusal.uses}.`;
  return [{ level, check: "privileges", fact, remedy: refusal.remedy }];
}
