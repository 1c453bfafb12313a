/** Runs the health checks of `drizzle-queue doctor`. */

import { type CitusProblem, findCitusProblem } from "../../db/citus.js";
import { detectSharedBackends, getServerSession } from "../../db/connections/pooler-detector.js";
import { drizzleExecutor, type PgExecutor } from "../../db/executor.js";
import { joinReads } from "../../db/statements/join-reads.js";
import type { TableNames } from "../../db/table-names.js";
import { expectedTables, findMissingObjects, requiredGrants } from "../../row/installed.js";
import type { Connection } from "../session.js";
import { checkAccess, checkGrants, reportMissingGrants } from "./check-access.js";
import { checkSqlFunctions, checkStandbyWait } from "./check-enqueues.js";
import { checkLegacyRows } from "./check-legacy-rows.js";
import { checkPruning } from "./check-pruning.js";
import { checkSequences } from "./check-sequences.js";
import { checkServer, readServerInfo, type ServerInfo } from "./check-server.js";
import { checkSnapshots } from "./check-snapshots.js";
import { checkIndexes, checkMigration } from "./check-tables.js";
import { checkVacuum, readTableInfo } from "./check-vacuum.js";
import { checkWork } from "./check-work.js";
import type { DoctorCheck, Finding } from "./finding.js";

interface DoctorOptions {
  readonly tables: TableNames;
  /** Whether the connection goes through a pooler that shares sessions between clients. */
  readonly isPooled: boolean;
}

/** The result of `doctor`. Findings are sorted by severity, most severe first. */
interface DoctorReport {
  readonly server: ServerInfo;
  readonly findings: readonly Finding[];
}

const DOCTOR_CHECKS: readonly DoctorCheck[] = [
  checkLegacyRows,
  checkPruning,
  checkSequences,
  checkAccess,
  checkStandbyWait,
  checkSqlFunctions,
  checkSnapshots,
];

/**
 * Checks an installation for common problems. Read-only.
 *
 * The cost is independent of table size: it reads the catalogs, statistics and a bounded number of
 * rows.
 */
export async function runDoctorChecks(
  db: PgExecutor,
  { tables, isPooled }: DoctorOptions,
): Promise<DoctorReport> {
  const executor = joinReads(drizzleExecutor(db));
  const queue = { executor, tables };
  const [server, missing] = await Promise.all([
    readServerInfo(executor, tables),
    findMissingObjects(executor, tables, requiredGrants(["examine the queue"])),
  ]);
  const toReport = (found: readonly Finding[]): DoctorReport => ({
    server,
    findings: sortFindings([...found, ...checkServer(server, isPooled)]),
  });
  const unmigrated = await checkMigration(queue, missing);
  if (unmigrated.length > 0) return toReport(unmigrated);
  const roleFindings = await checkGrants(queue);
  const grantErrors = reportMissingGrants("error", missing, tables, ["examine the queue"]);
  if (grantErrors.length > 0) return toReport([...grantErrors, ...roleFindings]);
  const citus = missing.hasCitus ? await findCitusProblem(executor, tables) : undefined;
  // Citus would reject the queries of the other checks.
  if (citus?.kind === "managed") return toReport([toCitusFinding(citus), ...roleFindings]);
  const names = expectedTables(tables).map(({ name }) => name);
  const [found, work, ...others] = await Promise.all([
    readTableInfo(executor, tables, names),
    checkWork(queue, isPooled),
    ...DOCTOR_CHECKS.map((check) => check(queue)),
  ]);
  const ofCitus = citus ? [toCitusFinding(citus)] : [];
  const findings = [...work, ...roleFindings, ...ofCitus, ...others.flat()];
  const jobs = found.find(({ name }) => name === names[0]);
  findings.push(...checkIndexes(missing, found, tables));
  if (jobs !== undefined) findings.push(...checkVacuum(jobs, server, tables));
  return toReport(findings);
}

/** Whether a connection, outside any transaction, leads to a pooler that shares sessions. */
export async function isBehindPooler(
  { db, readLogin }: Connection,
  openOther: () => Promise<Connection>,
): Promise<boolean> {
  const [session, login] = [await getServerSession(drizzleExecutor(db)), await readLogin()];
  // As for a worker: a pooler makes up the id that it reports at login.
  if (session.pid === login.pid && session.applicationName === login.applicationName) return false;
  return detectSharedBackends(drizzleExecutor(db), drizzleExecutor((await openOther()).db));
}

const toCitusFinding = ({ kind, fact, remedy }: CitusProblem): Finding => ({
  level: kind === "remote" ? "warning" : "error",
  check: "citus",
  fact,
  remedy,
});

const RANKS = { error: 0, warning: 1, hint: 2 } as const;

const sortFindings = (findings: readonly Finding[]): readonly Finding[] =>
  findings
    .map(({ level, check, fact, remedy }) => ({ level, check, fact, remedy }))
    .toSorted((a, b) => RANKS[a.level] - RANKS[b.level]);
