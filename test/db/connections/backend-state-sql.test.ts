import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, beforeAll, expect, test } from "vitest";
import { getBackendState } from "../../../src/db/connections/lost-response.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import { waitUntil } from "../../support/wait-until.js";

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

/** Exposes the socket of a node-postgres client. */
interface RawClient {
  readonly connection: { readonly stream: { write(bytes: Buffer): void } };
}

/** Builds a Parse protocol message for `select 1`. The server then waits for a Sync. */
function buildParseMessage(): Buffer {
  const body = Buffer.from("\0select 1\0\0\0", "latin1");
  const head = Buffer.alloc(5);
  head.write("P", "latin1");
  head.writeInt32BE(body.length + 4, 1);
  return Buffer.concat([head, body]);
}

/** A COPY from a client that sends nothing. */
const stalledCopy = {
  submit: (wire: { query(text: string): void }) => wire.query("copy notes from stdin"),
  handleCopyInResponse: () => undefined,
  handleError: () => undefined,
  handleReadyForQuery: () => undefined,
};

const sessionCases: Readonly<
  Record<string, { readonly activity: string; act(client: pg.Client): unknown }>
> = {
  "is idle": { activity: "idle", act: () => undefined },
  "is running a statement": {
    activity: "working",
    act: (client) => client.query("select pg_sleep(60)").catch(() => undefined),
  },
  "is in a transaction": { activity: "working", act: (client) => client.query("begin") },
  "waits for the rest of a statement": {
    activity: "receiving",
    act: (client) => (client as unknown as RawClient).connection.stream.write(buildParseMessage()),
  },
  "waits for a COPY's rows": {
    activity: "working",
    act: (client) => client.query(stalledCopy as unknown as pg.Submittable),
  },
  "was terminated": {
    activity: "gone",
    act: (client) => client.query("select pg_terminate_backend(pg_backend_pid())").catch(() => 0),
  },
};

test.each(Object.entries(sessionCases))(
  "reports the backend state of a session that %s",
  async (_, { activity, act }) => {
    await database.pool.query("create table if not exists notes (n int)");
    const startMs = performance.now();
    const client = new pg.Client({ connectionString: database.url });
    client.on("error", () => undefined);
    await client.connect();
    const { rows } = await client.query<{ pid: number }>("select pg_backend_pid() as pid");
    const pid = rows[0]?.pid ?? 0;
    void act(client);
    const executor = drizzleExecutor(drizzle(database.pool));
    let state = await getBackendState(executor, pid);
    await waitUntil("the session has been in the expected state for 20 ms", async () => {
      state = await getBackendState(executor, pid);
      return state.activity === activity && (state.forMs > 20 || activity === "gone");
    });
    expect(state.activity).toBe(activity);
    expect(state.forMs).toBeLessThan(performance.now() - startMs + 1_000);
    await database.pool.query("select pg_terminate_backend($1)", [pid]);
    await client.end().catch(() => undefined);
  },
);

test("a backend with a transaction's process id is gone unless it runs that transaction", async () => {
  const client = await database.pool.connect();
  const getActivity = async (pid: number, id: string) =>
    (await getBackendState(drizzleExecutor(drizzle(database.pool)), pid, id)).activity;
  const identify = "select pg_backend_pid() as pid, pg_current_xact_id()::text as id";
  await client.query("begin");
  const [{ pid, id }] = (await client.query(identify)).rows;
  const activities = [await getActivity(pid, id)];
  await client.query(`commit; begin; ${identify}`);
  activities.push(await getActivity(pid, id));
  client.release(true);
  expect(activities).toEqual(["working", "gone"]);
});
