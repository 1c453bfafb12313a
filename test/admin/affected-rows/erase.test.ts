import { assert, expect, test } from "vitest";
import {
  ERASE_TENANT_JOBS,
  ERASE_TENANT_ROWS,
  FIND_TENANT_ROWS,
  TENANT_SCANS,
} from "../../../src/admin/delete/erase-sql.js";
import {
  admin,
  DONE,
  job,
  journalEntry,
  openTables,
  output,
  override,
  processedKey,
  queue,
  RUNNING,
  row,
  step,
  throttle,
  userSchedule,
} from "./fixture.js";

const { db, rows, executor, expectRows, afterRollback } = await openTables();
const erase = () => admin.eraseTenant(db, "acme");
const ACME = { tags: { tenant: "acme" } };
const OTHER = { tags: { tenant: "other" } };
const PREFIX = 'tenant:"acme":';
const values = {
  tenant: "acme",
  prefix: PREFIX,
  queues: "{api}",
  reads_context: true,
  owns_jobs: true,
};
const eraseJobs = (ids: string, on = executor) =>
  on.run(ERASE_TENANT_JOBS(queue.tables, { dryRun: false, hasOutput: true }, { ...values, ids }));

const rowsOf = (tenant: string, id: number) => [
  job(id, { context: tenant, queue: "api" }),
  step(id),
  output(id),
  journalEntry(id + 1, { tags: { tenant } }),
  processedKey(id + 2, `tenant:"${tenant}":a`),
  step(id + 3, { tenant }),
  userSchedule("mail", `tenant:"${tenant}":a`, { id }),
  row("messages", { id, name: "paid", key: "a", value: 1, tenant }),
  override("api", tenant),
  throttle("api", tenant),
];

test("erases no other tenant's row from any table", async () => {
  const report = await expectRows(() => db.transaction((tx) => admin.eraseTenant(tx, "acme")), {
    unchanged: [...rowsOf("other", 10), override("users", "acme"), throttle("users", "acme")],
    deleted: [...rowsOf("acme", 20), output(30)],
  });
  expect(report.isComplete).toBe(true);
});

test("erases nothing once the caller's transaction has ended", () =>
  expectRows(
    () =>
      afterRollback(async (on) => {
        await eraseJobs("{1}", on);
        for (const scan of TENANT_SCANS.filter(({ jobId }) => jobId === undefined))
          await on.run(ERASE_TENANT_ROWS(queue.tables, scan, { ...values, ids: "{1}" }));
      }),
    { unchanged: rowsOf("acme", 1) },
  ));

test("a dry run finds nothing in the jobs that have no tenant", async () => {
  const report = await expectRows(() => admin.eraseTenant(db, "acme", { dryRun: true }), {
    unchanged: [job(1), step(1), output(1), journalEntry(2)],
  });
  expect(report.isComplete).toBe(true);
});

test.each(["idempotency_key", "ordering_key"])(
  "goes by the prefix of the %s if there is no tag",
  async (column) => {
    const withKey = (id: number, key: string) => [
      job(id, { [column]: key }),
      journalEntry(id + 1, { [column]: key }),
    ];
    await expectRows(erase, {
      deleted: withKey(1, `${PREFIX}a`),
      unchanged: withKey(3, 'tenant:"acme2":a'),
    });
  },
);

test("keeps everything of a running job", () =>
  expectRows(erase, {
    deleted: [job(1, ACME)],
    unchanged: [
      job(2, ACME, RUNNING, { idempotency_key: "a" }),
      step(2),
      output(2),
      processedKey(2, "a"),
    ],
  }));

test("keeps another tenant's job that has the id of an erased one", () =>
  expectRows(erase, {
    deleted: [journalEntry(1, ACME), job(2, ACME), job(3, ACME)],
    unchanged: [job(1, OTHER), step(1), output(1), journalEntry(2, OTHER), journalEntry(3)],
  }));

test.each([
  ["job", (id: number, columns: object) => job(id, DONE, columns)],
  ["journal entry", journalEntry],
])("a key follows the tag of the %s with its id, name and key", async (_, owner) => {
  await expectRows(erase, {
    deleted: [
      owner(1, { ...ACME, idempotency_key: "a" }),
      processedKey(1, "a"),
      processedKey(1, "a freed 1"),
      owner(2, { ...ACME, idempotency_key: "b" }),
    ],
    unchanged: [
      processedKey(1, "b"),
      processedKey(1, "a", { name: "other" }),
      processedKey(3, "a freed 3"),
    ],
  });
  const other = (id: number) => owner(id, { ...OTHER, idempotency_key: `${PREFIX}${id}` });
  await expectRows(erase, {
    unchanged: [other(4), other(5), other(6), processedKey(4, `${PREFIX}4`)],
    deleted: [
      processedKey(5, `${PREFIX}5`, { name: "other" }),
      processedKey(6, `${PREFIX}other`),
      processedKey(7, `${PREFIX}6`),
    ],
  });
});

test("one statement erases a job with its steps and output, and no later journal entry", () =>
  expectRows(() => eraseJobs("{1}"), {
    deleted: [job(1, ACME), step(1), output(1)],
    unchanged: [journalEntry(2, ACME)],
  }));

test.each([
  ["turns", { 1: "acme", 2: "other" }, { 2: "other" }],
  ["pending_key_starts", [{ key: "acme" }, { key: "other" }], [{ key: "other" }]],
])("removes only the tenant from a queue's %s", async (column, before, after) => {
  const usage = (name: string) => row("limits", { queue: name, [column]: before });
  await expectRows(erase, { updated: [usage("api")], unchanged: [usage("users")] });
  expect(await rows(`select ${column} from queue_limits where queue = 'api'`)).toEqual([
    { [column]: after },
  ]);
});

test.each([
  ["jobs", [2], ["3", "4", "5", "8", "9"]],
  ["blocked_jobs", ["api", "b", 5], ["4", "1", "8"]],
  ["overrides", ["b"], ["c"]],
])("the scan of %s continues after %j", async (name, cursor, ids) => {
  const after = JSON.stringify(cursor);
  const blocked = { ...ACME, blockers: 1, queue: "api", ordering_key: "b" };
  const scan = TENANT_SCANS.find((each) => each.name === name);
  assert(scan);
  const [page] = await expectRows(
    () => executor.run(FIND_TENANT_ROWS(queue.tables, scan, { ...values, after })),
    {
      unchanged: [
        job(1, blocked),
        job(2, ACME),
        job(3, blocked, DONE),
        job(4, blocked),
        job(5, blocked),
        job(6),
        job(7, OTHER, { context: "acme" }),
        job(8, blocked, { ordering_key: "a" }),
        job(9, blocked, { ordering_key: "c" }),
        ...["a", "b", "c"].map((key) =>
          row("controls", { queue: key, of_queue: "api", limit_key: "acme" }),
        ),
      ],
    },
  );
  expect(JSON.parse(String(page?.["candidates"]))).toMatchObject(ids.map((id) => ({ id })));
});
