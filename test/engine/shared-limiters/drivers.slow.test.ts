import process from "node:process";
import { describe } from "vitest";
import { createDatabase } from "../../support/database.js";
import { DRIVERS, loadDrizzlePostgres } from "../../support/drivers.js";
import type { Db } from "./app.js";
import { testCallsOnTx } from "./calls.js";

const builtIn = await loadDrizzlePostgres(`${process.cwd()}/node_modules/drizzle-orm-1`);
const OTHERS = [
  ...DRIVERS.slice(1),
  { driver: "the driver of drizzle-orm 1.0", open: (url: string) => builtIn({ url, max: 5 }) },
];

describe.each(OTHERS)("inside p-queue, on $driver", ({ open }) => {
  testCallsOnTx(async () => {
    const database = await createDatabase();
    const app = open(database.url);
    return { db: app.db as unknown as Db, close: () => app.close().then(database.drop) };
  });
});
