import { type Finding, listText } from "../admin/report/finding.js";
import { lengthText } from "../admin/time-texts.js";
import type { OpenTransaction, ServerFacts } from "../queries/server/server-facts.js";
import type { TableFacts } from "../queries/server/table-facts.js";
import { STORAGE_SETTINGS } from "../tables/storage-settings.js";
import type { TableNames } from "../tables/table-names.js";

/** The share of HOT updates is checked only after this many updates. */
const MANY_UPDATES = 100_000;
/**
 * The expected share of HOT updates. A job that is kept has two updates: its claim should be HOT,
 * its end cannot be.
 */
const HOT_SHARE = 0.4;
/** Fewer dead rows are not reported: they cost little, and a vacuum may just have begun. */
const MANY_DEAD = 100_000;

/**
 * Checks whether vacuum keeps up with the jobs table, and whether updates are as cheap as they can
 * be.
 */
export function checkVacuum(
  jobs: TableFacts,
  server: ServerFacts,
  tables: TableNames,
): readonly Finding[] {
  const found = [
    vacuumOff(jobs, server, tables),
    ...server.openTransactions.map((transaction) => openTransaction(transaction, server)),
    deadRows(jobs, server, tables),
    storageSettings(jobs) ?? hotUpdates(jobs, tables),
  ];
  return found.filter((finding) => finding !== undefined);
}

function vacuumOff(
  jobs: TableFacts,
  { vacuums }: ServerFacts,
  tables: TableNames,
): Finding | undefined {
  const isOff = jobs.settings.some((setting) => /^autovacuum_enabled=(f|off|no|0)/.test(setting));
  if (vacuums && !isOff) return undefined;
  return {
    level: "error",
    check: "autovacuum",
    fact: `Autovacuum is off for ${vacuums ? jobs.name : "the whole server"}: dead rows pile up until claims read nothing else.`,
    remedy: vacuums
      ? `alter table ${tables.jobs} reset (autovacuum_enabled);`
      : "Set autovacuum and track_counts to on in the server's configuration.",
  };
}

function openTransaction(
  { kind, id, application, since }: OpenTransaction,
  { now }: ServerFacts,
): Finding {
  const length = since === null ? "" : ` for ${lengthText(Number(now) - Number(since))}`;
  const says = {
    process: {
      fact: `Process ${id}${application ? ` ("${application}")` : ""} has had a transaction open${length}`,
      remedy: `If it hangs, end it: select pg_terminate_backend(${id});`,
    },
    prepared: {
      fact: `The prepared transaction ${id} has been waiting for its end${length}`,
      remedy: "commit prepared or rollback prepared it.",
    },
    slot: {
      fact: `The replication slot ${id} holds on to old rows`,
      remedy: "If its replica is gone: select pg_drop_replication_slot(…);",
    },
  }[kind];
  const fact = `${says.fact}: until it ends, no dead row can be cleaned.`;
  return { level: "warning", check: "open_transaction", fact, remedy: says.remedy };
}

function deadRows(
  { name, deadRows: dead, liveRows, vacuumedAt }: TableFacts,
  { now }: ServerFacts,
  tables: TableNames,
): Finding | undefined {
  // By default a vacuum begins at 20 % dead rows. Twice that means that it does not keep up.
  if (dead < MANY_DEAD || dead < 0.4 * liveRows) return undefined;
  const last =
    vacuumedAt === null ? "never" : `${lengthText(Number(now) - Number(vacuumedAt))} ago`;
  return {
    level: "warning",
    check: "dead_rows",
    fact: `${name} has ${dead.toLocaleString("en")} dead rows beside ${liveRows.toLocaleString("en")} live ones; it was last vacuumed ${last}.`,
    remedy: `vacuum (verbose) ${tables.jobs}; tells what keeps it, such as an open transaction. The storage settings have it run more often: drizzle-queue sql.`,
  };
}

/** Checks only whether the settings exist. If an operator has changed a value, it stays. */
function storageSettings(jobs: TableFacts): Finding | undefined {
  const wanted = STORAGE_SETTINGS.map((setting) => setting.replace(/ = .*/, ""));
  const missing = wanted.filter((name) => !jobs.settings.some((set) => set.startsWith(`${name}=`)));
  if (missing.length === 0) return undefined;
  return {
    level: "hint",
    check: "storage_settings",
    fact: `${jobs.name} lacks the storage settings ${listText(missing)}: a job costs the server 1.3 to 1.6 times as much.`,
    remedy: "Put into a migration what this prints: drizzle-queue sql",
  };
}

function hotUpdates(
  { name, updates, hotUpdates: hot }: TableFacts,
  tables: TableNames,
): Finding | undefined {
  if (updates < MANY_UPDATES || hot / updates >= HOT_SHARE) return undefined;
  return {
    level: "warning",
    check: "hot_updates",
    fact: `Only ${Math.round((100 * hot) / updates)} % of the updates of ${name} were HOT: the others wrote to every index.`,
    remedy: `An open transaction or an index of the app may be the cause. If that is over: select pg_stat_reset_single_table_counters('${tables.jobs}'::regclass); and look again tomorrow.`,
  };
}
