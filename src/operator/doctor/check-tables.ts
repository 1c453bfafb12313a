/** `doctor` checks for tables, columns and indexes. */

import type { Statement } from "../../db/executor.js";
import { serverStatement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { formatList, shellQuote } from "../../feature-admin/format.js";
import type { MissingObjects, TableStructure } from "../../row/installed.js";
import { MISSING_INDEXES_REMEDY } from "../../row/installed.js";
import type { IndexInfo, TableInfo } from "./check-vacuum.js";
import { type DoctorContext, type Finding } from "./finding.js";

/**
 * The columns updated when a lease is acquired, renewed or released. An index on any of them
 * prevents HOT updates (ADR 0009).
 */
const HOT_UPDATED_COLUMNS = [
  "status",
  "lease_until",
  "lease_version",
  "locked_by",
  "attempts",
  "expired_leases",
  "started_at",
];

const MIGRATE_ADVICE = "run drizzle-kit generate and drizzle-kit migrate";

/** Checks whether all tables and columns of this version exist. Every other check needs them. */
export async function checkMigration(
  { executor }: DoctorContext,
  missing: MissingObjects,
): Promise<readonly Finding[]> {
  if (missing.tables.length === 0) return missing.columnsAndIndexes.flatMap(reportMissingColumns);
  const isAllMissing = missing.columnsAndIndexes.length === 0;
  const otherInstallations = (isAllMissing ? await executor.run(FIND_QUEUE_TABLES()) : []).map(
    ({ schema, prefix }) =>
      `--schema ${shellQuote(String(schema))} --prefix ${shellQuote(String(prefix))}`,
  );
  const fact = `This database is missing ${formatList(missing.tables)}.`;
  const remedy =
    otherInstallations.length > 0
      ? `Queue tables exist under another schema or prefix. Pass ${otherInstallations.slice(0, 5).join(", or ")}.`
      : `Check that this is the right database. Re-export "drizzle-queue/schema" from the app's schema, then ${MIGRATE_ADVICE}.`;
  return [{ level: "error", check: "tables", fact, remedy }];
}

function reportMissingColumns({ name, columns }: TableStructure): readonly Finding[] {
  if (columns.length === 0) return [];
  const fact = `${name} is out of date: it is missing ${formatList(columns)}.`;
  const remedy = `With this version of drizzle-queue installed, ${MIGRATE_ADVICE}.`;
  return [{ level: "error", check: "tables", fact, remedy }];
}

/** Reports missing and invalid indexes, and custom indexes that prevent HOT updates. */
export function checkIndexes(
  missing: MissingObjects,
  found: readonly TableInfo[],
  tables: TableNames,
): readonly Finding[] {
  return [
    ...missing.columnsAndIndexes.flatMap(reportMissingIndexes),
    ...found.flatMap(({ name, indexes }) => [
      ...indexes.filter((each) => !each.isValid).map((each) => reportInvalidIndex(each, tables)),
      ...(name === `${tables.prefix}jobs`
        ? indexes.flatMap((index) => checkHotUpdates(index, tables))
        : []),
    ]),
  ];
}

function reportMissingIndexes({ name, indexes }: TableStructure): readonly Finding[] {
  if (indexes.length === 0) return [];
  const fact = `${name} is missing ${formatList(indexes)}. Workers may read far more rows than they need, and without a unique index, keys may be duplicated.`;
  return [{ level: "error", check: "indexes", fact, remedy: MISSING_INDEXES_REMEDY }];
}

const reportInvalidIndex = ({ name }: IndexInfo, tables: TableNames): Finding => ({
  level: "error",
  check: "indexes",
  fact: `The index ${name} is not valid: it is being built, or building it was interrupted.`,
  remedy: `If it is not being built: reindex index concurrently ${qualifiedIndexName(name, tables)};`,
});

function checkHotUpdates({ name, columns }: IndexInfo, tables: TableNames): readonly Finding[] {
  const claimed = columns.filter((column) => HOT_UPDATED_COLUMNS.includes(column));
  if (claimed.length === 0) return [];
  const fact = `The index ${name} uses ${formatList(claimed)}, which every claim updates. This prevents HOT updates, so each claim writes to every index.`;
  const remedy = `Drop the index: drop index concurrently ${qualifiedIndexName(name, tables)};`;
  return [{ level: "warning", check: "indexes", fact, remedy }];
}

/**
 * Returns the quoted, schema-qualified name of an index. Only the index name needs escaping,
 * because the schema name cannot contain quotes.
 */
const qualifiedIndexName = (name: string, { schema }: TableNames): string =>
  `"${schema}"."${name.replaceAll('"', '""')}"`;

/** Finds jobs tables under any schema or prefix, by their distinctive `lease_version` column. */
export const FIND_QUEUE_TABLES: () => Statement = serverStatement(
  "find_queue_tables",
  `select nspname::text as schema, left(relname, -4) as prefix
    from pg_attribute join pg_class as relation on relation.oid = attrelid join pg_namespace as namespace on namespace.oid = relnamespace
    where attname = 'lease_version' and relname like '%jobs'::text and relkind in ('r', 'p') order by 1, 2`,
);
