import type { Admin } from "../admin/admin.js";
import type { Finding, FindingLevel } from "../admin/report/finding.js";
import { checkWork } from "../admin/report/stuck-work.js";
import { drizzleExecutor, type PgExecutor } from "../drizzle/executor.js";
import { checkOldRows } from "../old-rows/operate.js";
import { type ServerFacts, serverFacts } from "../queries/server/server-facts.js";
import { tableFacts } from "../queries/server/table-facts.js";
import { expectedTables, findMissing, grantsOf } from "../row/installed.js";
import type { TableNames } from "../tables/table-names.js";
import type { Check } from "./check.js";
import { checkAccess } from "./check-access.js";
import { checkBacklogs } from "./check-backlogs.js";
import { checkFailures } from "./check-failures.js";
import { checkGrants, missingGrants } from "./check-grants.js";
import { checkSequences } from "./check-sequences.js";
import { checkServer } from "./check-server.js";
import { checkIndexes, checkMigration } from "./check-tables.js";
import { checkUserSchedules } from "./check-user-schedules.js";
import { checkVacuum } from "./check-vacuum.js";

/** What to examine. */
export interface ExamineOptions {
  readonly admin: Admin;
  readonly tables: TableNames;
  /** Whether a pooler shares the sessions of this server. */
  readonly isPooled: boolean;
}

/** The findings, the worst first. */
export interface Examination {
  readonly server: ServerFacts;
  readonly findings: readonly Finding[];
}

const CHECKS: readonly Check[] = [
  checkBacklogs,
  checkFailures,
  checkUserSchedules,
  checkSequences,
  checkAccess,
  checkOldRows,
];

const LEVELS: readonly FindingLevel[] = ["error", "warning", "hint"];

/**
 * Looks for common faults of installations. Changes nothing.
 *
 * Its cost does not grow with the tables. It reads the catalog and the statistics, and a bounded
 * number of rows.
 */
export async function examine(db: PgExecutor, options: ExamineOptions): Promise<Examination> {
  const { admin, tables, isPooled } = options;
  const executor = drizzleExecutor(db);
  const queue = { db, executor, admin, tables };
  const server = await serverFacts(executor);
  const ofServer = checkServer(server, isPooled);
  const missing = await findMissing(executor, tables, grantsOf(["examine the queue"]));
  const unmigrated = await checkMigration(queue, missing);
  if (unmigrated.length > 0) return { server, findings: inOrder([...unmigrated, ...ofServer]) };
  const ofRoles = await checkGrants(queue);
  const refused = missingGrants("error", missing, tables, ["examine the queue"]);
  if (refused.length > 0)
    return { server, findings: inOrder([...refused, ...ofRoles, ...ofServer]) };
  const findings = [
    ...checkWork({
      now: server.now,
      counts: await admin.countJobs(db),
      workers: await admin.listWorkers(db),
      schedules: await admin.listSchedules(db),
      heldUpKeys: await admin.listHeldUpKeys(db),
    }),
    ...ofRoles,
  ];
  for (const check of CHECKS) findings.push(...(await check(queue)));
  const names = expectedTables(tables).map(({ name }) => name);
  const found = await tableFacts(tables)(executor, names);
  const jobs = found.find(({ name }) => name === names[0]);
  findings.push(
    ...checkIndexes(missing, found, tables),
    ...(jobs === undefined ? [] : checkVacuum(jobs, server, tables)),
    ...ofServer,
  );
  return { server, findings: inOrder(findings) };
}

const inOrder = (findings: readonly Finding[]): readonly Finding[] =>
  findings.toSorted((a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level));
