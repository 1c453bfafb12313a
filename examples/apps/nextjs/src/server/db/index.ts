import "server-only";
import { drizzle } from "drizzle-orm/node-postgres";
import { Pool } from "pg";
import { stayAwakeWhileConnected } from "./stay-awake";

const pool = new Pool({
  connectionString: process.env.DATABASE_URL,
  max: 5,
  idleTimeoutMillis: 5_000,
});
// Without both listeners, a lost connection crashes the process.
pool.on("error", (error) => console.error(error.message));
pool.on("connect", (client) => client.on("error", () => undefined));
if (process.env.VERCEL) stayAwakeWhileConnected(pool);

export const db = drizzle({ client: pool });
