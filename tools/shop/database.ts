/** Connects to a shop's database, and finds the jobs in it that are worth looking at. */
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import pg from "pg";

export type ShopDatabase = NodePgDatabase & { readonly $client: pg.Pool };

/** The caller ends `$client`. */
export function connect(url: string): ShopDatabase {
  const pool = new pg.Pool({ connectionString: url });
  // The pool replaces a lost idle connection, but an unhandled error would crash the process.
  pool.on("error", () => undefined);
  return drizzle(pool);
}

/** Calls `use` with a pool, which is ended afterwards. */
export async function withShop<T>(url: string, use: (db: ShopDatabase) => Promise<T>): Promise<T> {
  const db = connect(url);
  try {
    return await use(db);
  } finally {
    await db.$client.end();
  }
}

/** The condition that finds each landmark, a job that shows one situation. */
const LANDMARKS = {
  "receipt of order 8812": `name = 'sendReceipt' and idempotency_key = 'tenant:"acme":receipt-8812'`,
  "order that awaits approval": `name = 'fulfilOrder' and idempotency_key = 'tenant:"acme":order-901'`,
  "order whose charge failed": `name = 'fulfilOrder' and idempotency_key = 'tenant:"globex":order-902'`,
  "run with 24 children": "name = 'rebillAccounts' and outcome = 'failed'",
  "job behind a failed job": "name = 'bookLedger' and finished_at is null and blockers = 1",
  "webhook that will retry":
    "name = 'deliverWebhook' and finished_at is null and waits_for = 'retry'",
  "mail behind a rate limit": "finished_at is null and payload ->> 'to' = 'last@example.com'",
  "job behind a per-key limit": "finished_at is null and payload #>> '{contact,name}' = 'Zoe Last'",
  "long export": "name = 'exportCsv' and finished_at is null",
} as const;

export type Landmark = keyof typeof LANDMARKS;

/** Returns the job id of each landmark. One that a worker has since finished may be missing. */
export async function findLandmarks(db: ShopDatabase): Promise<ReadonlyMap<Landmark, number>> {
  const found = new Map<Landmark, number>();
  for (const [landmark, condition] of Object.entries(LANDMARKS)) {
    // `+ 0` keeps the planner from walking the primary key through the whole history.
    const text = `select min(id + 0)::int as id from queue_jobs where ${condition}`;
    const { rows } = await db.$client.query<{ id: number | null }>(text);
    if (rows[0]?.id != null) found.set(landmark as Landmark, rows[0].id);
  }
  return found;
}

/** @throws If the database has a table. It may be a real app's, whose jobs must be left alone. */
export async function assertEmpty(db: ShopDatabase): Promise<void> {
  const { rows } = await db.$client.query<{ name: string }>(
    "select relid::regclass::text as name from pg_stat_user_tables order by relname <> 'queue_jobs' limit 1",
  );
  if (rows[0] !== undefined)
    throw new Error(`The shop fills only an empty database, and this one has ${rows[0].name}.`);
}

/** @throws Unless `fillShop` has filled the database, to the end. */
export async function assertShop(db: ShopDatabase): Promise<void> {
  const { rows } = await db.$client.query(
    "select from obj_description(to_regclass('shop_ledger'), 'pg_class') as mark where mark = 'filled'",
  );
  if (rows.length === 0) throw new Error("This database is not a completely filled shop.");
}
