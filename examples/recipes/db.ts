/** Stands for your app's database, which must have the queue's tables. */
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";

const url = process.env["DATABASE_URL"];
if (url === undefined) throw new Error("Set DATABASE_URL.");

export const db = drizzle(url);
