import "server-only";
import { drizzle } from "drizzle-orm/node-postgres";
import { Pool } from "pg";

const pool = new Pool({
  connectionString: process.env.DATABASE_URL,
  max: 5,
  idleTimeoutMillis: 5_000,
});
pool.on("error", (error) => console.error(error.message)); // otherwise a lost idle connection ends the process

export const db = drizzle({ client: pool });
