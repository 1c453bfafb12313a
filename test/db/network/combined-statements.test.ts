import pg from "pg";
import postgres from "postgres";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { createPooledExecutor } from "../../../src/db/connections/pooled-executor.js";
import { detectDriver } from "../../../src/db/drivers/detect-driver.js";
import { type QueryClass, queryTogether } from "../../../src/db/drivers/query-together.js";
import type { Value } from "../../../src/db/executor.js";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { hasPgBouncer, type PgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { countRoundTrips } from "../../support/round-trips.js";

const STATE_SQL = `
  select current_setting('statement_timeout') as statement, current_setting('lock_timeout') as lock,
    current_setting('idle_in_transaction_session_timeout') as idle, current_setting('enable_seqscan') as scans,
    (select count(*)::int from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()) as markers,
    (select count(*)::int from pg_prepared_statements) as prepared, pg_backend_pid() as pid`;

describe.runIf(hasPgBouncer())("a drain's statements behind PgBouncer", () => {
  let fixture: Fixture;
  let bouncer: PgBouncer;
  beforeAll(async () => {
    fixture = await openFixture();
    await fixture.rows("create table notes (n int)");
    bouncer = await startPgBouncer(fixture.url, 1);
  });
  afterAll(async () => {
    await bouncer.stop();
    await fixture.close();
  });

  test("work with a tracer that copies each query, as OpenTelemetry's SQL commenter does", async () => {
    const client = new pg.Client(bouncer.url);
    await client.connect();
    onTestFinished(() => client.end());
    const traced = { query: (config: pg.QueryConfig) => client.query({ ...config }) };
    const run = (sql: string) =>
      queryTogether(traced, pg.Query as unknown as QueryClass, ["select", sql]);
    await expect(run("select 1 / 0")).rejects.toMatchObject({ code: "22012" });
    expect((await run("select 1 as n"))[1]?.rows).toEqual([{ n: 1 }]);
  });

  // An app may leave the driver's `prepare` on, which must not apply to these statements.
  const apps = [
    ...DRIVERS.slice(0, 2).map((each) => ({ ...each, throughPooler: true })),
    ...DRIVERS.slice(1, 2).map((each) => ({ ...each, throughPooler: false })),
  ];

  describe.each(apps)(
    "on $driver, set up for it: $throughPooler",
    ({ driver, open, throughPooler }) => {
      const combinesParameters = driver !== "postgres.js" || "batch" in postgres();

      async function connect(deadlineMs = 10_000) {
        const counter = await countRoundTrips(bouncer.url);
        const app = open(counter.url, { throughPooler });
        const options = { applicationName: "test", timeoutMs: 10_000, onLost: () => {} };
        const connection = await detectDriver("test", app.db).connect(options);
        onTestFinished(async () => {
          await connection.end();
          await app.close();
          await counter.close();
        });
        const executor = createPooledExecutor(connection, deadlineMs, 0, true);
        return {
          counter,
          connection,
          run: async (text: string, values: Value[]) => [
            ...(await executor.run({ name: "test", text, values })),
          ],
          readState: async () => [
            ...(await connection.query({ name: "test", text: STATE_SQL, values: [] }, false)),
          ],
        };
      }

      test.each([
        ["text", `it's "é😀" \\ {1}`],
        ["text", ""],
        ["text", null],
        ["int", null],
        ["int", 0],
        ["bool", false],
        ["bool", true],
        ["float8", 1_798_761_600_123_456],
        ["float8", 1e-7],
        ["float8", Infinity],
      ])("passes the %s %o unchanged", async (type, value) => {
        const { run } = await connect();
        expect(await run(`select $1::${type} as value`, [value])).toEqual([{ value }]);
      });

      describe.each([
        { one: "1", values: [] },
        { one: "$1::int", values: [1] },
      ])("with the parameters $values", ({ one, values }) => {
        test.each([
          [`select ${one} as n, 0.5::float8 as f, null as z`, 1, [{ n: 1, f: 0.5, z: null }]],
          [`select 1 as n where ${one} = 0`, 1, []],
          [`insert into notes values (${one})`, 2, []],
          [`with n as (insert into notes values (${one}) returning n) table n`, 2, [{ n: 1 }]],
          [`with n as (update notes set n = ${one} where false returning n) table n`, 2, []],
          [`with n as (delete from notes where ${one} = 0 returning n) table n`, 2, []],
          [`select pg_notify('a', 'b') where ${one} = 0`, 2, []],
        ])("only a read is committed before its response: %s", async (text, trips, rows) => {
          const { run, counter } = await connect();
          counter.reset();
          expect(await run(text, values)).toEqual(rows);
          expect(counter.trips()).toBe(combinesParameters || values.length === 0 ? trips : 4);
        });

        test("has the timeouts and the marker, and leaves nothing behind even after errors", async () => {
          const { run, readState } = await connect();
          const before = await readState();
          expect(await run(`${STATE_SQL} where ${one} = 1`, values)).toMatchObject([
            { statement: "9s", lock: "500ms", idle: "10s", scans: "off", markers: 1 },
          ]);
          expect(await readState()).toEqual(before);
          for (const [text, code] of [
            [`select ${one} / 0`, "22012"],
            [`select ${one} from missing`, "42P01"],
            [`insert into notes values (${one} / 0)`, "22012"],
            [`select count(${one}) from notes for update`, "0A000"],
          ] as const) {
            await expect(run(text, values)).rejects.toMatchObject({ code });
            expect(await readState()).toEqual(before);
          }
        });

        test("the server cancels a statement at its timeout", async () => {
          const { run } = await connect(50);
          await expect(run(`select pg_sleep(60 * ${one})`, values)).rejects.toMatchObject({
            code: "57014",
          });
        });

        test("a statement does not run after an earlier command has failed", async () => {
          const { connection } = await connect();
          const statement = { name: "test", text: `insert into notes values (-${one})`, values };
          await expect(
            connection.queryBetween?.(["select 1 / 0"], statement, []),
          ).rejects.toMatchObject({ code: "22012" });
          expect(await fixture.rows("select from notes where n < 0")).toEqual([]);
        });
      });
    },
  );
});
