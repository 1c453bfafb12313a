import pg from "pg";
import { cancelJobs, type JobOperation } from "../../../src/admin/change/sql.js";
import { requeueJobs } from "../../../src/admin/requeue/requeue.js";
import type { Executor, Row } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";

/** Opens a session for the harness itself, bypassing the fault proxy. */
export async function connectDirectly(url: string, name = "crash nemesis"): Promise<pg.Client> {
  const client = new pg.Client({ connectionString: url, application_name: name });
  client.on("error", () => undefined);
  await client.connect();
  return client;
}

async function withClient(
  url: string,
  act: (client: pg.Client) => Promise<unknown>,
): Promise<void> {
  const client = await connectDirectly(url);
  try {
    await act(client);
  } finally {
    await client.end();
  }
}

/** Terminates up to `sessions` random backends of the workers and producers. */
export async function terminateSessions(url: string, sessions: number): Promise<boolean> {
  await withClient(url, (client) =>
    client.query(
      `select pg_terminate_backend(pid) from (
        select pid from pg_stat_activity
        where backend_type = 'client backend' and application_name not like 'crash%'
        order by random() limit $1) as chosen`,
      [sessions],
    ),
  );
  return true;
}

/**
 * Never cancelled or requeued: these jobs are rare, and other invariants need them to run fully.
 */
const EXEMPT_JOB_KINDS = ["poison", "contested", "contested-settle", "long"];

const tables = tableNames();
const requeue = requeueJobs({ jobs: {}, tables }, "requeue");

/** Cancels one job, as an operator does. */
export const cancelOneJob = (
  url: string,
  { status, of }: { readonly status: string; readonly of: "any" | "unwanted" },
): Promise<boolean> =>
  changeOneJob(url, ["cancelled", "requested"], cancelJobs, {
    text: `select id from public.queue_jobs
      where status = $1 and cancel_requested_at is null and name <> all($2)
      -- Of those that are there for it the one that was renewed last: its worker is likely to be alive, and to hear.
      order by name = $3 desc, case when $3 = 'unwanted' then lease_until end desc nulls last, random() limit 1`,
    values: [status, EXEMPT_JOB_KINDS, of],
  });

/** Requeues one failed or cancelled job, as an operator would. */
export const requeueOneJob = (url: string): Promise<boolean> =>
  changeOneJob(url, ["requeued"], requeue, {
    text: `select id from public.queue_jobs
      where status in ('failed', 'cancelled') and name <> all($1)
      order by random() limit 1`,
    values: [EXEMPT_JOB_KINDS],
  });

/**
 * @returns Whether the chosen job was changed. Its state may have moved on since it was selected.
 */
async function changeOneJob(
  url: string,
  wanted: readonly string[],
  change: JobOperation<string>,
  choice: { readonly text: string; readonly values: unknown[] },
): Promise<boolean> {
  let isChanged = false;
  await withClient(url, async (client) => {
    const { rows } = await client.query<{ id: string }>(choice.text, choice.values);
    const executor: Executor = {
      run: async ({ text, values }) =>
        (await client.query<Row & pg.QueryResultRow>(text, [...values])).rows,
    };
    const ids = rows.map(({ id }) => Number(id));
    const { results } = await change(executor, tables, {
      ids,
      isInTransaction: false,
    });
    isChanged = [...results.values()].some((answer) => wanted.includes(answer));
  });
  return isChanged;
}

/** Makes new transactions read-only, as after a failover to the wrong server. */
export async function turnReadOnly(url: string): Promise<() => Promise<void>> {
  const set = (text: string) => () =>
    withClient(url, async (client) => {
      await client.query(text);
      await client.query("select pg_reload_conf()");
    });
  await set("alter system set default_transaction_read_only = on")();
  return set("alter system reset default_transaction_read_only");
}

/** Role settings that an app might have, and that the library's sessions must tolerate. */
const HOSTILE_SETTINGS = [
  "statement_timeout = '250ms'",
  "lock_timeout = '50ms'",
  "idle_in_transaction_session_timeout = '200ms'",
  "idle_session_timeout = '1s'",
  "default_transaction_isolation = 'serializable'",
  "timezone = 'Asia/Kathmandu'",
  "search_path = ''",
  "datestyle = 'SQL, DMY'",
];

/** Applies hostile role settings, and terminates open sessions so that all pick them up. */
export async function applyHostileSettings(url: string): Promise<() => Promise<void>> {
  const alter = async (changes: readonly string[]): Promise<void> => {
    await withClient(url, async (client) => {
      // A concurrent read-only fault may be active.
      await client.query("set default_transaction_read_only = off");
      for (const change of changes) await client.query(`alter role postgres ${change}`);
    });
    await terminateSessions(url, 1_000);
  };
  await alter(HOSTILE_SETTINGS.map((setting) => `set ${setting}`));
  return () => alter(["reset all"]);
}

/** Keeps a snapshot open so that vacuum cannot remove dead rows. */
export async function holdSnapshot(url: string): Promise<() => Promise<void>> {
  const client = await connectDirectly(url);
  await client.query("begin isolation level repeatable read");
  await client.query("select count(*) from public.queue_jobs");
  return async () => {
    await client.end().catch(() => undefined);
  };
}

/** Uses up `max_connections`, so that disconnected clients cannot reconnect. */
export async function exhaustConnections(url: string): Promise<() => Promise<void>> {
  const clients: pg.Client[] = [];
  try {
    for (;;) clients.push(await connectDirectly(url));
  } catch {
    // The server is out of connections, as intended.
    return async () => {
      await Promise.all(clients.map((client) => client.end().catch(() => undefined)));
    };
  }
}
