import { cpSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { queueExtrasSql } from "drizzle-queue/schema";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { createEmptyDatabase, type TestDatabase } from "../support/database.js";
import { listTableNames, storageParameters } from "./catalog.js";
import {
  createFixtureApp,
  DRIZZLE_MAJORS,
  type FixtureApp,
  NOTHING_TO_GENERATE,
  NOTHING_TO_PUSH,
  typeErrors,
} from "./fixture-app.js";

const tableLocations = [
  {
    title: "re-exports the tables",
    schema: "./schema.ts",
    extras: queueExtrasSql(),
    tables: [
      "public.queue_activity",
      "public.queue_controls",
      "public.queue_jobs",
      "public.queue_journal",
      "public.queue_limits",
      "public.queue_messages",
      "public.queue_output",
      "public.queue_processed_keys",
      "public.queue_schedules",
      "public.queue_steps",
      "public.queue_user_schedules",
      "public.queue_workers",
      "public.reports",
      "public.users",
    ],
  },
  {
    title: "places the tables in a schema of their own",
    schema: "./schema-elsewhere.ts",
    extras: queueExtrasSql({ schema: "queue", prefix: "" }),
    tables: [
      "public.reports",
      "queue.activity",
      "queue.controls",
      "queue.jobs",
      "queue.journal",
      "queue.limits",
      "queue.messages",
      "queue.output",
      "queue.processed_keys",
      "queue.schedules",
      "queue.steps",
      "queue.user_schedules",
      "queue.workers",
    ],
  },
];

describe.each(DRIZZLE_MAJORS)("an app on drizzle-orm %s", (major) => {
  let app: FixtureApp;
  let database: TestDatabase;

  beforeEach(async () => {
    app = createFixtureApp(major);
    database = await createEmptyDatabase();
  });
  afterEach(async () => {
    app.remove();
    await database.drop();
  });

  describe.each(tableLocations)("an app schema that $title", ({ schema, extras, tables }) => {
    const kit = (...args: string[]) =>
      app.drizzleKit(args, { DATABASE_URL: database.url, APP_SCHEMA: schema });

    test("drizzle-kit detects no changes after generate and migrate", async () => {
      await kit("generate", "--name", "first");
      expect(app.migrations().size).toBe(1);
      expect(await kit("generate", "--name", "again")).toContain(NOTHING_TO_GENERATE);
      await kit("migrate");
      expect(await listTableNames(database.pool)).toEqual(tables);
      expect(await kit("push")).toContain(NOTHING_TO_PUSH);

      await kit("generate", "--custom", "--name", "queue_extras");
      const custom = [...app.migrations().keys()].find((path) => path.includes("queue_extras"));
      writeFileSync(join(app.folder, "drizzle", custom ?? "missing"), extras);
      await kit("migrate");
      const afterExtras = await storageParameters(database.pool);
      expect(afterExtras).not.toEqual([]);
      expect(await kit("generate", "--name", "after_extras")).toContain(NOTHING_TO_GENERATE);
      expect(await kit("push")).toContain(NOTHING_TO_PUSH);
      expect(await storageParameters(database.pool)).toEqual(afterExtras);
      expect(app.migrations().size).toBe(2);
    });

    test("a second drizzle-kit push detects no changes", async () => {
      expect(await kit("push")).toContain("Changes applied");
      expect(await listTableNames(database.pool)).toEqual(tables);
      expect(await kit("push")).toContain(NOTHING_TO_PUSH);
    });
  });
});

// The two majors render interpolated columns differently, so using one in an index predicate or
// check constraint would cause a rebuild.
test("upgrading drizzle-orm from 0.45 to 1.0 generates no migration", async () => {
  const before = createFixtureApp("0.45");
  const after = createFixtureApp("1.0");
  try {
    await before.drizzleKit(["generate", "--name", "first"]);
    cpSync(join(before.folder, "drizzle"), join(after.folder, "drizzle"), { recursive: true });
    await after.drizzleKit(["up"]);
    expect(after.migrations().size).toBe(1);
    expect(await after.drizzleKit(["generate", "--name", "after_up"])).toContain(
      NOTHING_TO_GENERATE,
    );
  } finally {
    before.remove();
    after.remove();
  }
});

describe.each(DRIZZLE_MAJORS)("the types of the tables on drizzle-orm %s", (major) => {
  let app: FixtureApp;

  beforeAll(() => {
    app = createFixtureApp(major);
  });
  afterAll(() => app.remove());

  test.each([true, false])("infers the exact table types with skipLibCheck %s", (skipLibCheck) => {
    const files = ["exact-types.ts", "schema.ts", "schema-elsewhere.ts", `relations-${major}.ts`];
    expect(typeErrors(app, files, { skipLibCheck })).toEqual([]);
  });

  test("the type equality check rejects a wrong row type", () => {
    const wrong = `
      import { queueJobs } from "drizzle-queue/schema";
      import type { Same } from "./exact-types.js";
      export const proof: Same<typeof queueJobs.$inferSelect, { id: number }> = true;`;
    writeFileSync(join(app.folder, "wrong.ts"), wrong);
    expect(typeErrors(app, ["wrong.ts"], { skipLibCheck: true })).toEqual([
      expect.stringContaining("wrong.ts(4,"),
    ]);
  });
});
