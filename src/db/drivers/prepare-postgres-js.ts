/** Prepares our statements in a postgres.js transaction of the app (ADR 0064). */
import { monotonicMs } from "../../base/time.js";
import { getClient, getDrizzleIdentity } from "../destination.js";
import { markIfLostStatement } from "../errors/sql-errors.js";
import {
  drizzleExecutor,
  type Executor,
  isTransaction,
  type PgExecutor,
  type Row,
  type Statement,
} from "../executor.js";
import { discardOldPlans } from "./plan-expiry.js";
import { getTrustOfDrizzle } from "./proxy-trust.js";
import { type PrepareMode, StatementCache } from "./statement-cache.js";
import { copyWith, getSession, hasOriginalMethod } from "./wrappers.js";

interface ScopedSql {
  unsafe(text: string, values?: readonly unknown[], options?: object): unknown;
}

/** The result of a query. Drivers that imitate postgres.js have neither property. */
interface Result extends ReadonlyArray<Row> {
  readonly state?: { readonly pid?: number | null } | null;
  readonly statement?: { readonly name?: string; readonly string?: string } | null;
}

/**
 * If a prepared statement is missing, version 3.4 sends it again, after whatever it has pipelined
 * since. That could be a ROLLBACK, and the job would then autocommit. So a statement with parameters
 * holds back later ones, as it does when unprepared. `onexecute` does that by returning false.
 */
const prepareOptions = (values: readonly unknown[]): object => ({
  prepare: true,
  simple: false,
  onexecute: () => values.length === 0,
});

const DEALLOCATING_QUERY = /\b(discard\s+all|deallocate)\b/i;

/** Undefined until we watch the app's queries. */
let sawDeallocation: boolean | undefined;

/**
 * Whether this process has dropped prepared statements, which the driver would still try to use.
 * Only version 4 publishes its queries. On 3.4 such an app loses its own COMMIT too, so it needs
 * `prepare: false` anyway.
 */
function hasDeallocated(): boolean {
  if (sawDeallocation !== undefined) return sawDeallocation;
  sawDeallocation = false;
  const channels = globalThis.process?.getBuiltinModule?.("node:diagnostics_channel");
  channels?.subscribe("tracing:postgres:query:start", (context) => {
    sawDeallocation ||= DEALLOCATING_QUERY.test((context as { query: string | null }).query ?? "");
  });
  return false;
}

export interface PreparingExecutor extends Executor {
  /** False while statements are sent unprepared, which costs a round trip for their parameters. */
  readonly isPreparing: boolean;
  /** @param mayPrepare Pass false for a text that varies, or has several statements. */
  run(statement: Statement, mayPrepare?: boolean): Promise<readonly Row[]>;
}

/**
 * Returns an executor that prepares statements once their `backend` column has shown this to be
 * safe. The driver does not say which connection a transaction has, so one decision covers its pool.
 *
 * Returns undefined for other drivers, and if the app wraps `tx` or its session.
 */
export function prepareOnPostgresJs(
  tx: PgExecutor,
  plain: Executor,
  mode: PrepareMode,
): PreparingExecutor | undefined {
  const session = getSession<ScopedSql | undefined>(tx);
  if (mode === "never" || typeof session.client !== "function" || !isTransaction(tx))
    return undefined;
  if (!hasOriginalMethod(tx, "execute") || !hasOriginalMethod(session, "prepareQuery"))
    return undefined;
  const cache = StatementCache.forClient(getDrizzleIdentity(tx), getTrustOfDrizzle);
  // If version 3.4 loses a statement with others pipelined behind it, their errors hide the loss.
  const needsParameters = mode === "always" && !("rollback" in session.client);
  const canPrepare = (values: readonly unknown[]): boolean => values.length > 0 || !needsParameters;
  const client: ScopedSql = {
    unsafe: (text, values = [], options) =>
      session.client?.unsafe(text, values, {
        ...options,
        ...(canPrepare(values) && prepareOptions(values)),
      }),
  };
  // Drizzle has no option for this. A copy of `tx` keeps its logger, and leaves the original alone.
  const copy = copyWith(tx, { session: copyWith(session, { client }) });
  const prepared = drizzleExecutor(tx, true, copy);
  const isPreparing = cache.shouldPrepare === true;
  let backend = 0;
  /** Detects a proxy from the `backend` column, and keeps that backend's plans fresh. */
  const checkBackend = async (rows: Result): Promise<void> => {
    const row = getFirstRow(rows);
    if (row?.["backend"] === undefined) return;
    const loginPid = getLoginPid(rows);
    if (loginPid !== undefined) cache.recordBackend(row, loginPid, mode);
    if (isPreparing && cache.shouldPrepare) await discardOldPlans(plain, row, mode === "always");
  };
  return {
    isPreparing,
    async run(statement, mayPrepare = canPrepare(statement.values)) {
      if (cache.shouldPrepare && hasDeallocated()) cache.stopPreparing();
      const isPrepared = mayPrepare && cache.nameOf(statement) !== undefined;
      const sentAtMs = monotonicMs();
      const rows: Result = await (isPrepared ? prepared : plain).run(statement).catch((error) => {
        if (isPrepared) cache.recordError(error);
        throw error;
      });
      if (isPrepared && !wasPreparedAsSent(rows, statement)) cache.stopPreparing();
      backend ||= Number(getFirstRow(rows)?.["backend"]);
      cache.recordRun(statement, sentAtMs, backend);
      await checkBackend(rows);
      return rows;
    },
  };
}

/**
 * Version 3.4 prepares its own COMMIT. If a proxy loses that, the driver sends it again, which rolls
 * back without an error. Call this before a transaction begins.
 *
 * @returns A function that treats such a rollback as a lost statement, and returns its error.
 * Undefined if the option is off, or the driver does not prepare.
 */
export function suspectLostCommit(db: object, mode: PrepareMode): (() => Error) | undefined {
  if (mode !== "always" || !Object(getClient(db)).options?.prepare) return undefined;
  const trust = getTrustOfDrizzle(db);
  if (trust.hasLostStatement) return undefined;
  return () => {
    const message =
      "The transaction was rolled back without an error. Either a query that nobody awaited has failed, or a pooler lost the prepared COMMIT of postgres.js. If your pooler does not support prepared statements, remove `prepareBehindProxy` from createQueue(), and give postgres.js `prepare: false`.";
    const error = Object.assign(new Error(message), { code: "26000" });
    markIfLostStatement(error);
    trust.recordLoss();
    return error;
  };
}

/**
 * The app's `prepare: false` overrides our option. A tracer may add a different comment to each
 * query, and version 3.4 would keep all of them prepared.
 */
const wasPreparedAsSent = ({ statement }: Result, { text }: Statement): boolean =>
  Boolean(statement?.name) && statement?.string === text;

/** Several statements yield an array of results. `flat` is slow on the driver's own array class. */
export const getFirstRow = (rows: readonly Row[]): Row | undefined =>
  Array.isArray(rows[0]) ? rows.flat()[0] : rows[0];

/** The PID that the connection received at login. */
const getLoginPid = (rows: Result): number | null | undefined =>
  (rows.state ?? (rows.at(-1) as Result | undefined)?.state)?.pid;
