/** `listProblems` runs a pool's connect hooks in its transaction, where they must work as usual. */
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { admin } from "./scene.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

/** Returns what the hook returned. */
async function runHook<T>(hook: (client: pg.Client) => Promise<T>, url = fixture.url) {
  let result: T | undefined;
  const onConnect = async (client: pg.Client) => void (result = await hook(client));
  const pool = new pg.Pool({ connectionString: url, onConnect: onConnect as never });
  try {
    expect(await admin.listProblems(drizzle({ client: pool }))).toEqual([]);
    return result;
  } finally {
    await pool.end();
  }
}

const SELECT = "select $1::int as answer";

test.each<[string, (client: pg.Client) => Promise<pg.QueryResult>]>([
  ["an object", (client) => client.query({ text: SELECT, values: [42] })],
  [
    "values and a callback",
    (client) =>
      new Promise((resolve) => client.query(SELECT, [42], (_error, result) => resolve(result))),
  ],
  [
    "a Query's events",
    (client) => new Promise((end) => void client.query(new pg.Query(SELECT, [42])).on("end", end)),
  ],
])("a hook gets the rows of a query with %s", async (_, hook) => {
  expect((await runHook(hook))?.rows).toEqual([{ answer: 42 }]);
});

test.each([["\n  BEGIN"], [{ text: "start transaction" }]])(
  "a hook's rollback after %j keeps its earlier settings",
  async (begin) => {
    const rows = await runHook(async (client) => {
      for (const query of ["set work_mem = '77MB'", begin, "rollback"]) await client.query(query);
      return (await client.query("show work_mem")).rows;
    });
    expect(rows).toEqual([{ work_mem: "77MB" }]);
  },
);

/** Returns the server's state after each query: "T" in a transaction, and "I" outside of one. */
function watchStates(client: pg.Client): readonly string[] {
  const states: string[] = [];
  client.connection.on("readyForQuery", ({ status }) => states.push(status));
  return states;
}

test("a query that only mentions a start stays in the transaction, so that its effect is undone", async () => {
  const states = await runHook(async (client) => {
    const seen = watchStates(client);
    await client.query("set application_name = 'cold start'");
    return [...seen];
  });
  expect(new Set(states)).toEqual(new Set(["T"]));
});

test("the reads get a new transaction, with its timeouts, after a hook has committed", async () => {
  const states = await runHook(async (client) => {
    for (const query of ["begin", "commit"]) await client.query(query);
    return watchStates(client);
  });
  expect(states).toContain("T");
});

test("a hook that sends no query costs no savepoint", async () => {
  const proxy = await createTcpProxy(fixture.url);
  onTestFinished(() => proxy.close());
  let sent = "";
  proxy.intercept((chunk, direction) => {
    if (direction === "toServer") sent += chunk.toString();
    return "pass";
  });
  await runHook(async () => {}, proxy.url);
  expect(sent).toContain("queue_jobs");
  expect(sent).not.toContain("savepoint");
});
