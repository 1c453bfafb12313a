import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import type { TxOf } from "drizzle-queue";
import { Pool } from "pg";
import { env } from "./env.js";

const pool = new Pool({ connectionString: env.DATABASE_URL });
// Without both listeners, a lost connection crashes the process.
pool.on("error", (error) => console.error(error.message));
pool.on("connect", (client) => client.on("error", () => undefined));

export const db = drizzle({ client: pool });

type Tx = TxOf<typeof db>;

/** Sets this transaction's tenant for the row-level security policies. */
export const setTenant = (tx: Tx, tenant: string) =>
  tx.execute(sql`select set_config('app.tenant', ${tenant}, true)`);

/** Runs a transaction as a tenant. */
export const asTenant = <T>(tenant: string, work: (tx: Tx) => Promise<T>): Promise<T> =>
  db.transaction(async (tx) => {
    await setTenant(tx, tenant);
    return work(tx);
  });
