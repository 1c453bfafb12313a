import type { Socket } from "node:net";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import type { QueueEvent } from "../../../src/base/events.js";
import { beginWithSettingsSql, sessionSetupSql } from "../../../src/db/connections/session.js";
import { drizzleExecutor, type Executor } from "../../../src/db/executor.js";
import { toInlinedSql } from "../../../src/db/statements/statement.js";
import { createStallMonitor } from "../../../src/db/transactions/stalled-transactions.js";
import { transactionSetupStatement } from "../../../src/db/transactions/transaction-settings.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { dropRoles, uniqueRole } from "../../support/roles.js";
import { waitUntil } from "../../support/wait-until.js";

const [login, tenant] = [uniqueRole("login"), uniqueRole("tenant")];
let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(`
    create role ${tenant}; create role ${login} login password 'secret' in role ${tenant};
    create table lines (line text); grant all on lines to public`);
});
afterAll(() => fixture.close().then(() => dropRoles(login, tenant)));

/** Only the monitor can end these transactions, however slow the machine is. */
const NO_TIMEOUTS = "set statement_timeout = 0; set idle_in_transaction_session_timeout = 0";
const begin = (limitMs: number = 500): string =>
  `begin; ${toInlinedSql(transactionSetupStatement(limitMs))}`;

type Client = pg.Client & { readonly processID: number };

async function connect(setup: string): Promise<Client> {
  const url = Object.assign(new URL(fixture.url), { username: login, password: "secret" });
  const client = new pg.Client(url.href).on("error", () => undefined) as Client;
  await client.connect();
  onTestFinished(async () => {
    client.connection.stream.destroy();
    await fixture.rows("select pg_terminate_backend($1)", [client.processID]);
  });
  await client.query(`${setup}; ${NO_TIMEOUTS}`);
  // The tests write to the socket themselves, and read nothing.
  (client.connection.stream as Socket).pause();
  return client;
}

const parse = ({ connection }: Client): void =>
  connection.parse({ name: "", text: "select 1", types: [] }, false);
const query = (text: string) => (client: Client) => client.connection.query(text);
const overflow = query("select repeat('x', 100000) from generate_series(1, 10000)");
const copy = query("copy lines from stdin");

async function startMonitor(beforeEach: (name: string) => unknown = () => {}) {
  const client = await connect(`set role ${tenant}`);
  client.connection.stream.resume();
  const executor: Executor = {
    async run(statement) {
      await beforeEach(statement.name);
      return drizzleExecutor(drizzle({ client })).run(statement);
    },
  };
  const events: QueueEvent[] = [];
  const { check } = createStallMonitor(executor, (event) => void events.push(event));
  const checkUntil = (isMet: () => boolean) =>
    waitUntil("the monitor has acted", async () => (await check()) > 10_000 && isMet());
  return { events, check, checkUntil };
}

async function stall(setup: string, send: (client: Client) => void = parse): Promise<Client> {
  const client = await connect(setup);
  send(client);
  return client;
}

test("terminates our stalled transactions without any grant, and no others", async () => {
  await stall("begin");
  await stall("begin", overflow);
  await stall(`${begin()}; commit; begin`);
  await stall(`${beginWithSettingsSql(500)}; commit; begin`);
  await stall("begin; select pg_advisory_xact_lock_shared(1, 1)");
  await stall(begin(600_000));
  await stall(begin(), query("select pg_sleep(600)"));
  await stall(begin(), () => {});
  await stall(sessionSetupSql("idle", 500), () => {});
  const ours = [
    await stall(begin()),
    await stall(`${begin()}; reset all; set role ${tenant}; savepoint nested`),
    await stall(begin(), overflow),
    await stall(begin(), copy),
    await stall(beginWithSettingsSql(500)),
    await stall(sessionSetupSql("dedicated", 500)),
    await stall(sessionSetupSql("dedicated", 500), overflow),
  ].map(({ processID }) => processID);
  const { events, checkUntil } = await startMonitor();
  await checkUntil(() => events.length >= ours.length);
  expect(new Set(events)).toEqual(
    new Set(
      ours.map((pid) => ({ type: "transaction.terminated", pid, stalledMs: expect.any(Number) })),
    ),
  );
  await expect
    .poll(() => fixture.rows("select from pg_stat_activity where pid = any($1)", [ours]))
    .toEqual([]);
});

test("spares a COPY that advances, and a connection that moves on, just before the termination", async () => {
  const [copying, reused] = [await stall(begin(), copy), await stall(begin())];
  let terminations = 0;
  const { events, check } = await startMonitor(async (name) => {
    if (!name.includes("terminate") || terminations++ > 0) return;
    Object(copying.connection).sendCopyFromChunk(Buffer.from("line\n"));
    reused.connection.query("commit; begin");
    reused.connection.parse({ name: "", text: "select 2", types: [] }, false);
    await waitForRows(
      1,
      `query = 'select 2' and exists (select from pg_stat_progress_copy where pid = ${copying.processID} and bytes_processed > 0)`,
    );
  });
  await waitForRows(2, "state = 'active'");
  await waitUntil("a termination was tried", () => check().then(() => terminations > 0));
  expect(events).toEqual([]);
});

/** Waits for backends that have been in their state for longer than their limit. */
const waitForRows = (count: number, condition: string): Promise<unknown> =>
  waitUntil(condition, async () => {
    const find = `select from pg_stat_activity where usename = $1 and state_change < now() - interval '500 ms' and ${condition}`;
    return (await fixture.rows(find, [login])).length === count;
  });

test("reports a missing privilege once", async () => {
  const { processID: pid } = await stall(begin());
  const { events, check, checkUntil } = await startMonitor();
  await fixture.rows("revoke execute on function pg_terminate_backend from public");
  await checkUntil(() => events.length > 0);
  await check();
  expect(events).toMatchObject([{ type: "transaction.stuck", pid, error: { code: "42501" } }]);

  await fixture.rows("revoke select on pg_locks from public");
  await expect(check()).rejects.toMatchObject({ cause: { code: "42501" } });
  expect(await check()).toBe(Infinity);
});
