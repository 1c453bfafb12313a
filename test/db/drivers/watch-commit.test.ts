/** On postgres.js 3.4, `db.transaction` resolves in all these cases. Few of them have committed. */
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { detectDriver } from "../../../src/db/drivers/detect-driver.js";
import { type Connection, watchCommit } from "../../../src/db/drivers/watch-commit.js";
import { transactOnDriver } from "../../../src/db/transactions/write-transaction.js";
import { createEmptyDatabase, type TestDatabase } from "../../support/database.js";
import {
  hasPgBouncer,
  pgBouncerTracksStatements,
  startPgBouncer,
} from "../../support/pgbouncer.js";
import { describeOn } from "./driver-apps.js";
import type { Db, Tx } from "./wrappers/stacks.js";

let database: TestDatabase;
beforeAll(async () => {
  database = await createEmptyDatabase();
  // The driver takes the trigger's type error for an outdated statement, and sends COMMIT again.
  await database.pool.query(`
    create table effects (n int);
    create function mistype() returns trigger language plpgsql as $$ begin insert into effects values (now()); end $$;
    create constraint trigger mistype after insert on effects initially deferred
      for each row when (new.n = 0) execute function mistype()`);
});
afterAll(() => database.drop());

const sendUnawaited = (text: string) => (tx: Tx) =>
  void Object(tx)
    .session.client.unsafe(text)
    .catch(() => {});

const ROUTES = [
  { isPooled: false, prepare: false },
  { isPooled: false, prepare: true },
  ...(hasPgBouncer() ? [{ isPooled: true, prepare: false }] : []),
  ...(pgBouncerTracksStatements() ? [{ isPooled: true, prepare: true }] : []),
];

describeOn(/postgres\.js 3/, (stack) => {
  describe.for(ROUTES)("pooled: $isPooled, prepare: $prepare", ({ isPooled, prepare }) => {
    /** Returns a function that writes a row, calls `last`, and commits. */
    async function open() {
      const settings = pgBouncerTracksStatements() ? ["max_prepared_statements = 100"] : [];
      const pooler = isPooled ? await startPgBouncer(database.url, 2, { settings }) : undefined;
      const { url } = pooler ?? database;
      const options = { max: 1, prepare };
      const { pool, end } = await stack.connect({
        url,
        pglite: undefined,
        appName: "app",
        options,
      });
      onTestFinished(() => end().then(() => pooler?.stop()));
      const db = stack.drizzle({ client: pool as never }) as Db;
      return async (last: (tx: Tx) => unknown = () => {}) => {
        const work = async (tx: Tx) => {
          await tx.execute("insert into effects values (1)");
          await last(tx);
        };
        const driver = detectDriver("test", db);
        const result = await transactOnDriver(driver, db, () => ["select 1"], work as never);
        const { rowCount } = await database.pool.query("delete from effects");
        return { isCertain: Object(result).isCommitCertain, rowCount };
      };
    }

    const COMMITTED = { isCertain: true, rowCount: 1 };

    test.for([
      ["a failing query", "select 1 / 0", 0],
      ["a ROLLBACK", "rollback", 0],
      ["a harmless query", "select 1", 1],
    ] as const)("a COMMIT behind %s is uncertain", async ([, text, rowCount]) => {
      const commit = await open();
      expect(await commit()).toEqual(COMMITTED);
      expect(await commit(sendUnawaited(text))).toEqual({ isCertain: false, rowCount });
      expect(await commit()).toEqual(COMMITTED);
    });

    test("a COMMIT that fails rejects, or is uncertain if it was sent again", async () => {
      const commit = await open();
      expect(await commit()).toEqual(COMMITTED);
      const failed = commit((tx) => tx.execute("insert into effects values (0)"));
      expect(await failed.catch(({ code }) => code)).toEqual(
        prepare ? { isCertain: false, rowCount: 0 } : "42804",
      );
    });
  });
});

const ACKNOWLEDGED = { command: "COMMIT", strings: ["commit"], active: true, hasEnded: false };

test.for([
  [{}, 1],
  [{ command: "ROLLBACK" }, 0],
  [{ command: undefined }, 0],
  [{ strings: ["rollback; commit"] }, 0],
  [{ strings: undefined }, 0],
  [{ active: undefined }, 0],
  [{ hasEnded: true }, 0],
] as const)("a query that differs by %o is acknowledged %i times", async ([difference, count]) => {
  const { command, hasEnded, ...members } = { ...ACKNOWLEDGED, ...difference };
  const [execute, onCommitted] = [vi.fn<() => true>(() => true), vi.fn<() => void>()];
  const connection: Connection = { reserved: {}, execute };
  watchCommit(connection, () => hasEnded, onCommitted);
  const query = Object.assign(Promise.resolve({ command }), members);
  expect(connection.execute?.(query as never)).toBe(true);
  await query;
  expect([onCommitted.mock.calls.length, connection.execute]).toEqual([count, execute]);
});

test("a connection without execute is left alone", () => {
  const connection = { reserved: null };
  watchCommit(connection, () => false, expect.unreachable);
  expect(connection).toEqual({ reserved: null });
});
