import { getTableColumns } from "drizzle-orm";
import { getTableConfig, type PgTable, pgTable, text } from "drizzle-orm/pg-core";
import {
  createQueueTables,
  queueActivity,
  queueControls,
  queueExtrasSql,
  queueJobs,
  queueJournal,
  queueLimits,
  queueMessages,
  queueOutput,
  queueProcessedKeys,
  queueSchedules,
  queueSteps,
  queueUserSchedules,
  queueWorkers,
  type TableOptions,
  withoutQueueTables,
} from "drizzle-queue/schema";
import { describe, expect, test } from "vitest";
import { tableNames } from "../../src/db/table-names.js";
import {
  plainActivity,
  plainControls,
  plainJobs,
  plainJournal,
  plainLimits,
  plainMessages,
  plainOutput,
  plainProcessedKeys,
  plainSchedules,
  plainSteps,
  plainUserSchedules,
  plainWorkers,
} from "../migrations/fixtures/app/plain-tables.js";

/** PostgreSQL truncates longer identifiers without an error, so two names could collide. */
const MAX_IDENTIFIER_BYTES = 63;

function listIdentifiers(table: PgTable): (string | undefined)[] {
  const { name, indexes, checks, columns } = getTableConfig(table);
  return [
    name,
    ...indexes.map((index) => index.config.name),
    ...checks.map((check) => check.name),
    ...columns
      .filter((column) => column.generatedIdentity !== undefined)
      .map((column) => `${name}_${column.name}_seq`),
  ];
}

describe("createQueueTables", () => {
  test("returns the exported tables by default", () => {
    const { queueSchema, ...tables } = createQueueTables();
    expect(queueSchema).toBeUndefined();
    const exported = [
      queueJobs,
      queueProcessedKeys,
      queueWorkers,
      queueControls,
      queueSchedules,
      queueUserSchedules,
      queueLimits,
      queueSteps,
      queueMessages,
      queueActivity,
      queueJournal,
      queueOutput,
    ];
    expect(Object.values(tables).flatMap(listIdentifiers)).toEqual(
      exported.flatMap(listIdentifiers),
    );
    expect(exported.map((table) => getTableConfig(table).name)).toEqual([
      "queue_jobs",
      "queue_processed_keys",
      "queue_workers",
      "queue_controls",
      "queue_schedules",
      "queue_user_schedules",
      "queue_limits",
      "queue_steps",
      "queue_messages",
      "queue_activity",
      "queue_journal",
      "queue_output",
    ]);
  });

  test.each<TableOptions>([
    {},
    { schema: "public", prefix: "app_" },
    { schema: "queue", prefix: "" },
    { schema: "s".repeat(63), prefix: "p".repeat(33) },
  ])("uses the same table names as the queries for %o", (options) => {
    const {
      queueJobs: jobs,
      queueProcessedKeys: keys,
      queueWorkers: workers,
      queueControls: controls,
      queueSchedules: schedules,
      queueUserSchedules: userSchedules,
      queueLimits: limits,
      queueSteps: steps,
      queueMessages: messages,
      queueActivity: activity,
    } = createQueueTables(options);
    const all = [
      jobs,
      keys,
      workers,
      controls,
      schedules,
      userSchedules,
      limits,
      steps,
      messages,
      activity,
    ];
    const qualified = all.map((table) => {
      const { schema = "public", name } = getTableConfig(table);
      return `"${schema}"."${name}"`;
    });
    const names = tableNames(options);
    expect(qualified).toEqual([
      names.jobs,
      names.processedKeys,
      names.workers,
      names.controls,
      names.schedules,
      names.userSchedules,
      names.limits,
      names.steps,
      names.messages,
      names.activity,
    ]);
  });

  test("generates no identifier that PostgreSQL would truncate, even with the longest prefix", () => {
    const { queueSchema: _, ...tables } = createQueueTables({ prefix: "p".repeat(33) });
    const names = Object.values(tables).flatMap(listIdentifiers);
    expect(names.length).toBeGreaterThan(15);
    expect(names.filter((name = "") => name.length > MAX_IDENTIFIER_BYTES)).toEqual([]);
    expect(new Set(names).size).toBe(names.length);
  });

  test.each<[string, TableOptions]>([
    ["an empty schema", { schema: "" }],
    ["a schema name that PostgreSQL would truncate", { schema: "s".repeat(64) }],
    ["a prefix that makes identifiers too long", { prefix: "p".repeat(34) }],
    ["a multibyte prefix over the byte limit", { prefix: "ü".repeat(17) }],
    ["a double quote", { schema: 'queue"; drop schema public; --' }],
    ["a backslash", { prefix: "a\\b_" }],
    ["a NUL", { prefix: "a\0" }],
  ])("rejects %s", (_, options) => {
    for (const make of [createQueueTables, queueExtrasSql, tableNames])
      expect(() => make(options)).toThrow(expect.objectContaining({ code: "INVALID_OPTION" }));
  });
});

test.each([[{ schemas: "queue" }], [{ schema: "queue", Prefix: "" }], [null], ["queue"]])(
  "rejects unknown options and non-objects: %j",
  (options) => {
    const unknown =
      Object.keys(options ?? {}).find((key) => /schemas|Prefix/.test(key)) ?? "tables";
    for (const make of [createQueueTables, queueExtrasSql, tableNames]) {
      expect(() => make(options as unknown as TableOptions)).toThrow(
        expect.objectContaining({
          code: "INVALID_OPTION",
          message: expect.stringContaining(unknown),
        }),
      );
    }
  },
);

describe("the declared types of the tables", () => {
  // Type tests compare the declared types with the plain Drizzle tables. This test compares the
  // runtime columns with the same tables.
  test.each([
    [queueJobs, plainJobs],
    [queueProcessedKeys, plainProcessedKeys],
    [queueWorkers, plainWorkers],
    [queueControls, plainControls],
    [queueSchedules, plainSchedules],
    [queueUserSchedules, plainUserSchedules],
    [queueLimits, plainLimits],
    [queueSteps, plainSteps],
    [queueMessages, plainMessages],
    [queueActivity, plainActivity],
    [queueJournal, plainJournal],
    [queueOutput, plainOutput],
  ])("the runtime columns match the declared types", (table, plain) => {
    const shape = (source: PgTable) =>
      Object.fromEntries(
        Object.entries(getTableColumns(source)).map(([key, column]) => [
          key,
          {
            name: column.name,
            type: column.getSQLType(),
            dataType: column.dataType,
            notNull: column.notNull,
            default: column.default,
            primary: column.primary,
            identity: column.generatedIdentity?.type,
          },
        ]),
      );
    expect(shape(table)).toEqual(shape(plain));
  });
});

test("withoutQueueTables keeps only the app's tables, regardless of export names", async () => {
  const users = pgTable("queue_users", { name: text() });
  const renamed = createQueueTables({ prefix: "mail_" }).queueJobs;
  const own = withoutQueueTables({ ...(await import("drizzle-queue/schema")), users, renamed });
  expect(Object.values(own).filter((exported) => typeof exported === "object")).toEqual([users]);
});
