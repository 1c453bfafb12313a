import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import postgres from "postgres";
import { afterAll, beforeAll, expect, test } from "vitest";
import { isPostgresJs, postgresJsDriver } from "../../../src/db/drivers/postgres-js.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import { installFixture } from "../../support/matrix/install-fixture.js";
import { waitUntil } from "../../support/wait-until.js";

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

/** Opens a worker connection from the app's postgres.js client and runs one statement. */
async function queryAsWorker(app: unknown, text: string): Promise<unknown> {
  if (!isPostgresJs(app)) throw new TypeError("not recognised");
  const connection = await postgresJsDriver(app).connect({
    applicationName: "test",
    timeoutMs: 5_000,
    onLost: () => undefined,
  });
  try {
    return [...(await connection.query({ name: "answer", text, values: [] }, true))];
  } finally {
    await connection.end();
  }
}

test("the worker's connections ignore the app's custom postgres.js types and query timeout", async () => {
  const app = postgres(database.url, {
    query_timeout: 0.05,
    types: {
      // A type declared by name needs a catalog lookup, which the worker's connections skip.
      point: { to: "point", from: ["point"], serialize: String, parse: () => "the app's" },
      json: { to: 3802, from: [3802], serialize: String, parse: () => "the app's" },
    },
  });
  const text = `select '{"n":1}'::jsonb as input, '(1,2)'::point as place from pg_sleep(0.2)`;
  expect(await queryAsWorker(app, text)).toEqual([{ input: { n: 1 }, place: "(1,2)" }]);
});

test("the app may use a different major version of postgres.js than the worker imports", async () => {
  const folder = installFixture("test/support/matrix/postgres-js-3.4");
  const file = pathToFileURL(join(folder, "node_modules/postgres/src/index.js")).href;
  const { default: other } = (await import(file)) as { default: typeof postgres };
  expect(await queryAsWorker(other(database.url), "select 1 as one")).toEqual([{ one: 1 }]);
});

// Version 3.4, which `.ci/release` tests, schedules a reconnect that `sql.end()` does not cancel.
test.each(["open", "ending"])(
  "postgres.js does not reconnect for a queued statement when an %s connection is lost",
  async (state) => {
    const app: unknown = postgres(database.url, { backoff: () => 0.05 });
    if (!isPostgresJs(app)) throw new TypeError("not recognised");
    const connection = await postgresJsDriver(app).connect({
      applicationName: state,
      timeoutMs: 5_000,
      onLost: () => undefined,
    });
    const sessions = async (columns: string) => {
      const text = `select ${columns} from pg_stat_activity where datname = current_database() and application_name = $1`;
      return (await database.pool.query(text, [state])).rows;
    };
    const results = Promise.allSettled(
      [30, 0].map((seconds) =>
        connection.query({ name: "sleep", text: "select pg_sleep($1)", values: [seconds] }, false),
      ),
    );
    await waitUntil("the first statement runs", async () =>
      (await sessions("wait_event")).some((row) => row.wait_event === "PgSleep"),
    );
    const ended = state === "ending" ? connection.end() : undefined;
    await sessions("pg_terminate_backend(pid, 5000)");
    await ended;
    expect(await results).toMatchObject([{ status: "rejected" }, { status: "rejected" }]);
    // Ten times the reconnect delay.
    await sleep(500);
    expect(await sessions("pid")).toEqual([]);
  },
);
