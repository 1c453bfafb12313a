import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { describe, expect, test } from "vitest";
import { DATABASES, DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import {
  hasPgBouncer,
  startPgBouncer,
  withoutPreparedStatements,
} from "../../support/pgbouncer.js";
import { queryRows, runStatements } from "../../support/roles.js";
import { EVERY_KIND, EVERY_KIND_SQL } from "./every-kind.js";
import { admin } from "./scene.js";

test.each(DATABASES)("listProblems finds every kind of problem on $driver", async ({ open }) => {
  const { db, close } = await open();
  try {
    expect(await admin.listProblems(db)).toEqual([]);
    await runStatements(db, ...EVERY_KIND_SQL);
    expect(await admin.listProblems(db)).toMatchObject(EVERY_KIND);
    expect(await db.transaction((tx) => admin.listProblems(tx))).toMatchObject(EVERY_KIND);
  } finally {
    await close();
  }
});

describe.runIf(hasPgBouncer())("through a PgBouncer with one server connection", () => {
  const SESSION =
    "select current_user::text as role, current_setting('statement_timeout') as timeout";

  async function withPooler(use: (url: string, fixture: Fixture) => Promise<void>): Promise<void> {
    const fixture = await openFixture();
    await runStatements(fixture.db, ...EVERY_KIND_SQL);
    const pooler = await startPgBouncer(fixture.url, 1, { settings: withoutPreparedStatements() });
    try {
      await use(pooler.url, fixture);
    } finally {
      await pooler.stop();
      await fixture.close();
    }
  }

  test.each(DRIVERS)("listProblems works on $driver, and leaves no setting behind", ({ open }) =>
    withPooler(async (url, fixture) => {
      const { db, close } = open(url, { throughPooler: true });
      try {
        const results = await Promise.all([admin.listProblems(db), admin.listProblems(db)]);
        expect(results).toMatchObject([EVERY_KIND, EVERY_KIND]);
        expect(await queryRows(db, SESSION)).toEqual(await fixture.rows(SESSION));
      } finally {
        await close();
      }
    }),
  );

  test("the role that a connect hook sets does not reach the next client", () =>
    withPooler(async (url, fixture) => {
      const hooked = new pg.Pool({ connectionString: url });
      hooked.on("connect", (client) => void client.query("set role pg_read_all_data"));
      const next = new pg.Pool({ connectionString: url });
      try {
        expect(await admin.listProblems(drizzle({ client: hooked }))).toMatchObject(EVERY_KIND);
        expect((await next.query(SESSION)).rows).toEqual(await fixture.rows(SESSION));
      } finally {
        await Promise.all([hooked.end(), next.end()]);
      }
    }));
});
