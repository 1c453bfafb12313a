import { drizzle } from "drizzle-orm/node-postgres";
import { Pool } from "pg";

const connectionString = process.env.DATABASE_URL;
if (!connectionString) throw new Error("DATABASE_URL is not set");

const pool = new Pool({ connectionString });
// Without both listeners, a lost connection crashes the process.
pool.on("error", (error) => console.error(error.message));
pool.on("connect", (client) => client.on("error", () => undefined));

export const db = drizzle({ client: pool });
