/**
 * Checks exactly which rows an action changes. A test surrounds its target with rows that differ in
 * one column, so it fails if a statement loses a condition.
 */
import { type SQL, sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, expect } from "vitest";
import { z } from "zod";
import { prepareDelete } from "../../../src/admin/delete/sql.js";
import { drizzleExecutor, type Executor, type PgExecutor } from "../../../src/db/executor.js";
import { callExecutor } from "../../../src/db/transactions/caller-transaction.js";
import { openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({});
export const queue = createQueue({
  jobs: {
    mail: defineJob({ payload, earlierNames: ["letter"] }),
    sync: defineJob({
      payload,
      orderingKey: () => "a",
      debounce: { delay: { seconds: 1 }, maxDelay: { minutes: 1 } },
    }),
    call: defineJob({ payload, queue: "api", limitKey: (_, { tenant }) => tenant }),
  },
  limits: { api: { running: 9, perKey: { running: 1 } } },
  context: { schema: z.string().optional(), tenant: (tenant: string) => tenant },
});
export const admin = createAdmin({ queue });

export const LONG_AGO = new Date("2010-01-01Z");
export const PAST = new Date("2020-01-01Z");
export const FUTURE = new Date("2070-01-01Z");

const PRIMARY_KEYS = {
  jobs: "id",
  steps: "id",
  output: "id",
  journal: "id",
  processed_keys: "id",
  messages: "id",
  user_schedules: "id",
  schedules: "name",
  limits: "queue",
  controls: "queue",
} as const;
type Table = keyof typeof PRIMARY_KEYS;

export interface Row {
  readonly table: Table;
  readonly columns: object;
}

export const row = (table: Table, columns: object): Row => ({ table, columns });

const finished = (status: string) => ({ status, outcome: status, finished_at: PAST });
export const DONE = finished("done");
export const FAILED = finished("failed");
export const CANCELLED = finished("cancelled");
export const RUNNING = { status: "running", started_at: PAST, lease_until: FUTURE };
export const DEBOUNCED = { ordering_key: "a", input_hash: "" };

const JOB = { queue: "default", name: "mail", created_at: PAST };

export const job = (id: number, ...columns: object[]): Row =>
  row("jobs", Object.assign({ ...JOB, id, payload: {} }, ...columns));

export const journalEntry = (id: number, columns: object = {}): Row =>
  row("journal", { ...JOB, id, finished_at: PAST, attempts: 1, outcome: "done", ...columns });

export const step = (jobId: number, columns: object = {}): Row =>
  row("steps", { job_id: jobId, kind: "sleep", name: JSON.stringify(columns), ...columns });

export const output = (jobId: number): Row =>
  row("output", {
    job_id: jobId,
    job_created_at: PAST,
    lease_version: 1,
    number: 0,
    chunk_count: 0,
    is_cut: false,
  });

export const processedKey = (jobId: number, key: string, columns: object = {}): Row =>
  row("processed_keys", { job_id: jobId, name: "mail", idempotency_key: key, ...columns });

export const userSchedule = (name: string, key: string, columns: object = {}): Row =>
  row("user_schedules", {
    name,
    key,
    cron: "@daily",
    time_zone: "UTC",
    settings: {},
    payload: {},
    last_due_at: PAST,
    ...columns,
  });

export const override = (name: string, key: string): Row =>
  row("controls", {
    queue: `{${name},${key}}`,
    of_queue: name,
    limit_key: key,
    limits: { running: 2 },
  });

export const throttle = (name: string, key: string, until: Date | null = FUTURE): Row =>
  row("limits", {
    queue: JSON.stringify([name, key, until]),
    of_queue: name,
    limit_key: key,
    held_until: until,
  });

export type ExpectedRows = Partial<Record<"deleted" | "updated" | "unchanged", readonly Row[]>>;

type RowVersion = Record<"key" | "version", string>;

const versionColumnsSql = (table: Table): string =>
  `'${table} ' || ${PRIMARY_KEYS[table]} as key, xmin::text as version`;
const TABLES = Object.keys(PRIMARY_KEYS) as Table[];
const ROW_VERSIONS_SQL = TABLES.map(
  (table) => `select ${versionColumnsSql(table)} from queue_${table}`,
).join(" union all ");

function insertSql({ table, columns }: Row): SQL {
  const target = sql.raw(`queue_${table}`);
  const names = sql.raw(Object.keys(columns).join());
  return sql`insert into ${target} (${names}) overriding system value
    select ${names} from json_populate_record(null::${target}, ${JSON.stringify(columns)})
    returning ${sql.raw(versionColumnsSql(table))}`;
}

/** Returns the executor of a call that has sent its first statement in `tx`. */
export async function beginCall(tx: PgExecutor): Promise<Executor> {
  const executor = callExecutor(tx);
  await prepareDelete(executor, queue.tables, true);
  return executor;
}

/** Opens a database for the calling file. Tests choose ids below 100, and later ones are generated. */
export async function openTables() {
  const { db, pool, rows, close } = await openFixture();
  await rows("select setval(oid, 100) from pg_class where relkind = 'S'");
  // For a few rows, this is much cheaper than TRUNCATE.
  afterEach(() => pool.query(TABLES.map((table) => `delete from queue_${table};`).join("")));
  afterAll(close);

  /** Uses one transaction, so that a statement cannot tell the rows apart by `xmin` alone. */
  async function insert(...newRows: readonly Row[]): Promise<Map<Row, RowVersion>> {
    const versions = new Map<Row, RowVersion>();
    await db.transaction(async (tx) => {
      for (const each of newRows)
        for (const version of (await tx.execute<RowVersion>(insertSql(each))).rows)
          versions.set(each, version);
    });
    return versions;
  }

  /** Inserts the rows, runs `action`, and checks what became of each. Returns the action's result. */
  async function expectRows<T>(action: () => Promise<T>, expected: ExpectedRows): Promise<T> {
    const before = await insert(...Object.values(expected).flat());
    const result = await action();
    const after = new Map((await rows(ROW_VERSIONS_SQL)).map(({ key, version }) => [key, version]));
    const actual: Record<keyof ExpectedRows, Row[]> = { deleted: [], updated: [], unchanged: [] };
    for (const [each, { key, version }] of before) {
      if (after.has(key)) actual[after.get(key) === version ? "unchanged" : "updated"].push(each);
      else actual.deleted.push(each);
    }
    expect(actual).toEqual({ deleted: [], updated: [], unchanged: [], ...expected });
    return result;
  }

  /** Runs `action` while another transaction has locked the jobs. */
  const whileLocked = <T>(ids: readonly number[], action: () => Promise<T>): Promise<T> =>
    db.transaction(async (tx) => {
      await tx.execute(`select from queue_jobs where id in (${ids.join()}) for update`);
      return action();
    });

  /** Continues a call after its savepoint was rolled back, and again in the next transaction. */
  const afterRollback = (action: (executor: Executor) => Promise<unknown>): Promise<void> =>
    db.transaction(async (tx) => {
      await tx.execute("savepoint call");
      const executor = await beginCall(tx);
      await tx.execute("rollback to call");
      await action(executor);
      await tx.execute("commit and chain");
      await beginCall(tx);
      await action(executor);
    });

  /** Commits `change` while `action` waits for advisory lock 1, after its snapshot was taken. */
  async function changeMeanwhile(change: string, action: () => Promise<unknown>): Promise<void> {
    const blocked =
      "select from pg_stat_activity where datname = current_database() and wait_event = 'advisory'";
    const { pending } = await db.transaction(async (tx) => {
      await tx.execute("select pg_advisory_xact_lock(1)");
      const call = action();
      await waitUntil("the statement waits", async () => (await rows(blocked)).length > 0);
      await tx.execute(change);
      return { pending: call };
    });
    await pending;
  }

  return {
    db,
    pool,
    rows,
    executor: drizzleExecutor(db),
    insert,
    expectRows,
    whileLocked,
    afterRollback,
    changeMeanwhile,
  };
}
