import { describe } from "vitest";
import { createDatabase } from "../../support/database.js";
import { DATABASES, DRIVERS } from "../../support/drivers.js";
import { testCommitKinds } from "./commit-kinds.js";

const isOther = ({ driver }: { readonly driver: string }): boolean => driver !== "node-postgres";

describe.each(DATABASES.filter(isOther))("on $driver", ({ open }) => {
  testCommitKinds(open);
});

describe.each(DRIVERS.filter(isOther))("on $driver, unprepared", ({ open }) => {
  testCommitKinds(async () => {
    const database = await createDatabase();
    const app = open(database.url, { throughPooler: true });
    return { db: app.db, close: () => app.close().then(database.drop) };
  });
});
