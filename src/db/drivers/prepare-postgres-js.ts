/** Prepares our statements in a postgres.js transaction of the app (ADR 0064). */
import { getDrizzleIdentity } from "../destination.js";
import {
  drizzleExecutor,
  type Executor,
  isTransaction,
  type PgExecutor,
  type Row,
  type Statement,
} from "../executor.js";
import { discardOldPlans, type PrepareMode, StatementCache } from "./statement-cache.js";
import { getSession, hasOriginalMethod } from "./wrappers.js";

interface ScopedSql {
  unsafe(text: string, values?: unknown, options?: object): unknown;
}

/** The result of a query. Drivers that imitate postgres.js have neither property. */
interface Result extends ReadonlyArray<Row> {
  readonly state?: { readonly pid?: number | null } | null;
  readonly statement?: { readonly name?: string; readonly string?: string } | null;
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
  if (typeof session.client !== "function" || !isTransaction(tx)) return undefined;
  if (!hasOriginalMethod(tx, "execute") || !hasOriginalMethod(session, "prepareQuery"))
    return undefined;
  const cache = StatementCache.forClient(getDrizzleIdentity(tx));
  const client: ScopedSql = {
    unsafe: (text, values, options) =>
      session.client?.unsafe(text, values, { ...options, prepare: true, simple: false }),
  };
  // Drizzle has no option for this. A copy of `tx` keeps its logger, and leaves the original alone.
  const copy = copyWith(tx, { session: copyWith(session, { client }) });
  const prepared = drizzleExecutor(tx, true, copy);
  return {
    isPreparing: cache.shouldPrepare === true,
    async run(statement, mayPrepare = true) {
      const isPrepared = mayPrepare && cache.nameOf(statement) !== undefined;
      const rows: Result = await (isPrepared ? prepared : plain).run(statement).catch((error) => {
        cache.recordError(error);
        throw error;
      });
      if (isPrepared && !wasPreparedAsSent(rows, statement)) cache.stopPreparing();
      const [row] = rows;
      if (row?.["backend"] === undefined) return rows;
      if (rows.state) cache.recordBackend(row, rows.state.pid, mode);
      if (isPrepared && cache.shouldPrepare) await discardOldPlans(plain, row, mode);
      return rows;
    },
  };
}

/**
 * The app's `prepare: false` overrides our option. A tracer may add a different comment to each
 * query, and version 3.4 would keep all of them prepared.
 */
const wasPreparedAsSent = ({ statement }: Result, { text }: Statement): boolean =>
  Boolean(statement?.name) && statement?.string === text;

const copyWith = <T extends object>(original: T, properties: object): T =>
  Object.assign(Object.create(Object.getPrototypeOf(original)), original, properties);
