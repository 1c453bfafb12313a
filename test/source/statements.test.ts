/**
 * Checks every SQL statement of the library, and snapshots the main ones, which the source builds
 * from fragments, so that they can be read whole. Update with `vitest run -u`.
 */

import { readdirSync, readFileSync } from "node:fs";
import { afterAll, expect, onTestFinished, test, vi } from "vitest";
import { beginWithSettingsSql, sessionSetupSql } from "../../src/db/connections/session.js";
import type * as Statements from "../../src/db/statements/statement.js";
import { preparedName } from "../../src/db/statements/statement.js";
import { tableNames } from "../../src/db/table-names.js";
import { setupVersionFragment } from "../../src/drain/setup-version.js";
import { bareSql } from "../support/bare-sql.js";
import { createDatabase } from "../support/database.js";
import { compactSql, formatSql } from "../support/format-sql.js";
import { createLookAlikes, findCapture } from "../support/look-alikes.js";
import { STATEMENT_CALLS, STATEMENT_SHAPES } from "../support/statement-shapes.js";
import { createCompleteDueQuery, DUE_OPTIONS } from "../support/worker-statements.js";

const { texts, labels, shaped, caller } = vi.hoisted(() => {
  // Test files in this Vitest project share a module cache. Reset it, so that the modules define
  // their statements again under the mock.
  vi.resetModules();
  return {
    texts: [] as { readonly name: string; readonly text: string; readonly file: string }[],
    labels: new Set<string>(),
    shaped: [] as {
      readonly file: string;
      readonly label: unknown;
      isUsed: boolean;
      note(shape: never): void;
    }[],
    /** Returns the file in src that is defining or binding a statement. */
    caller(): string {
      const stack = String(new Error("Who calls?").stack).replaceAll("\\", "/");
      const [, ...frames] = stack.split(`${process.cwd().replaceAll("\\", "/")}/src/`);
      const files = frames.map((frame) => frame.slice(0, frame.indexOf(":")));
      return (
        files.find((file) => !/^db\/statements\/(statement|compose)\.ts/.test(file)) ??
        "db/statements/compose.ts"
      );
    },
  };
});

vi.mock("../../src/db/statements/statement.js", async (original): Promise<typeof Statements> => {
  const real = await original<typeof Statements>();
  const withRecording =
    <Defined>(define: (name: string, text: string) => Defined) =>
    (name: string, text: string): Defined => {
      labels.add(name);
      texts.push({ name, text, file: caller() });
      return define(name, text);
    };
  return {
    ...real,
    statement: withRecording(real.statement),
    serverStatement: withRecording(real.serverStatement),
    statementByShape(nameOf, textOf, label = nameOf) {
      const note = (shape: Parameters<typeof nameOf>[0], file = definition.file): void => {
        definition.isUsed = true;
        labels.add(typeof label === "string" ? label : label(shape));
        texts.push({ name: nameOf(shape), text: textOf(shape), file });
      };
      const definition: (typeof shaped)[number] = { file: caller(), label, isUsed: false, note };
      shaped.push(definition);
      const bind = real.statementByShape(nameOf, textOf, label);
      return (tables, shape, values) => {
        note(shape, caller());
        return bind(tables, shape, values);
      };
    },
  };
});

afterAll(() => {
  vi.doUnmock("../../src/db/statements/statement.js");
  vi.resetModules();
});

const sourceFiles = readdirSync("src", { recursive: true, encoding: "utf8" });
// Skip cli/main.ts, because importing it would run the CLI.
for (const file of sourceFiles.map((path) => path.replaceAll("\\", "/")).sort())
  if (file.endsWith(".ts") && file !== "cli/main.ts")
    await import(/* @vite-ignore */ `../../src/${file}`);

/** Finds the name of a statement's constant, relying on definitions running in source order. */
function findConstantName(definition: (typeof shaped)[number]): string {
  const { file } = definition;
  const constants = readFileSync(`src/${file}`, "utf8").match(/\w+(?= = statementByShape)/g);
  return constants?.[shaped.filter((other) => other.file === file).indexOf(definition)] ?? "";
}

for (const definition of shaped)
  for (const shape of STATEMENT_SHAPES[findConstantName(definition)] ?? [])
    definition.note(shape as never);

const SENT_SENTINEL = new Error("The statement was sent.");
for (const send of STATEMENT_CALLS)
  try {
    await send({ run: () => Promise.reject(SENT_SENTINEL) });
  } catch (error) {
    if (error !== SENT_SENTINEL) throw error;
  }

const byName = new Map(texts.map((each) => [each.name, each] as const).reverse());

test("every dynamically built statement has a sample in test/support/statement-shapes.ts", () => {
  const unused = shaped.filter(({ isUsed }) => !isUsed);
  expect(unused.map((each) => `${findConstantName(each)} in ${each.file}`)).toEqual([]);
  // The sample shapes are not type-checked, so look for missing fields in the generated SQL.
  expect(
    texts
      .filter(({ name, text }) => /undefined|\[object/.test(name + text))
      .map(({ name }) => name),
  ).toEqual([]);
});

test("different statements have different names, even after truncation to 63 bytes", () => {
  const truncatedName = (name: string): string =>
    preparedName(`drizzle_queue_${name}`).slice(0, 63);
  const textOf = new Map(texts.map(({ name, text }) => [truncatedName(name), compactSql(text)]));
  const clashing = texts.filter(
    ({ name, text }) => textOf.get(truncatedName(name)) !== compactSql(text),
  );
  expect(clashing.map(({ name, file }) => `${name} in ${file}`)).toEqual([]);
});

test("every label is short, and has no hash or number", () => {
  expect([...labels].filter((label) => !/^[a-z_]{1,32}$/.test(label))).toEqual([]);
});

test("a statement's constant is its label in upper case", () => {
  const definition = /const ([A-Z_]+)(?::.*)? =\s+(?:statement|serverStatement)\(\s*"(\w+)"/g;
  const fixed = [...new Set(texts.map(({ file }) => file))]
    .flatMap((file) => [...readFileSync(`src/${file}`, "utf8").matchAll(definition)])
    .map(([, constant = "", label]) => ({ constant, label }));
  // A computed label, or a statement that a factory defines, has no single constant.
  const withVariants = shaped
    .map((each) => ({ constant: findConstantName(each), label: each.label }))
    .filter(({ constant, label }) => typeof label === "string" && /^[A-Z]/.test(constant));
  const all = [...fixed, ...withVariants];
  expect(all.map(({ label }) => label)).toEqual(expect.arrayContaining(["renew", "guard"]));
  expect(all.filter(({ constant, label }) => constant.toLowerCase() !== label)).toEqual([]);
});

test("the statements that docs/reference/dba.md names exist", () => {
  const tables =
    readFileSync("docs/reference/dba.md", "utf8").match(/^\| name \|.*?\n\r?\n/gms) ?? [];
  const names = tables.join("").match(/(?<=^\| [^|]*`)\w+(?=`)/gm) ?? [];
  expect(names).toContain("claim");
  expect(names.filter((name) => !labels.has(name))).toEqual([]);
});

/** Every statement as it is sent. Parameters are not bound, so any value will do. */
const { statement } = await vi.importActual<typeof Statements>(
  "../../src/db/statements/statement.js",
);
const ANY_VALUES: Statements.Values = new Proxy({}, { get: () => null });
const sent = [...byName.values()].map(
  ({ name, text }) => statement(name, text)(tableNames(), ANY_VALUES).text,
);

test("no function or operator of the app can capture a call in any statement", async () => {
  const database = await createDatabase();
  const client = await database.pool.connect();
  onTestFinished(async () => {
    client.release();
    await database.drop();
  });
  await createLookAlikes(client);
  expect(await findCapture(client, "select to_json(1)")).toContain("is a procedure");
  expect(await findCapture(client, "select 1::float8 * 2")).toContain("only a shell");

  // Stand-ins for the catalogs of Citus.
  await client.query(`create table pg_dist_partition (logicalrelid regclass);
    create table pg_dist_shard (logicalrelid regclass, shardid bigint, shardminvalue text, shardmaxvalue text);
    create table pg_dist_placement (shardid bigint, groupid int);
    create table pg_dist_node (groupid int);
    create table pg_dist_local_group (groupid int)`);
  const scripts = `${sessionSetupSql("main", 1)};${beginWithSettingsSql(1)}`.split(";");
  const captures = new Set<string | undefined>();
  for (const sql of [...sent, ...scripts])
    if (
      !/^\s*(begin|set|alter|discard|lock) /.test(bareSql(sql)) &&
      !sql.includes(":prevent_commit ")
    )
      captures.add(await findCapture(client, sql));
  // To fix an operator, cast its operands: `$ms::float8 * 2::float8`, not `$ms::float8 * 2`.
  expect([...captures].filter(Boolean)).toEqual([]);
});

/** The files that claim, complete or check for due work. A new statement there needs a snapshot. */
const SNAPSHOTTED_FILES =
  /^(engine\/(claim|commit|settle)\/|db\/statements\/compose|worker\/find-next-due|drain\/|features\/(batches\/|limits\/(confirm|per-key\/(cursor-scan|parking))))/;

const SNAPSHOTS = "__snapshots__/statements";

const snapshotted = [
  "insert_now_job",
  "insert_now_keyed_job",
  "insert_jobs",
  "renew",
  "cancel_jobs",
  "requeue_jobs",
  "prune_jobs",
  ...[...byName.values()]
    .filter(({ file }) => SNAPSHOTTED_FILES.test(file))
    .map(({ name }) => name),
];

test.for(snapshotted)("the statement %s matches its snapshot", async (name) => {
  expect([...byName.keys()]).toContain(name);
  const sql = formatSql(byName.get(name)?.text ?? "");
  await expect(`${sql}\n`).toMatchFileSnapshot(`${SNAPSHOTS}/${name}.sql`);
});

/** The text of the due check depends on the app's options, but its name does not. */
const FULL_DUE_CHECK = "find_next_due_with_every_option";

test("the due check of an app that uses every feature matches its snapshot", async () => {
  const find = createCompleteDueQuery({
    ...DUE_OPTIONS,
    limits: [{ queue: "default", running: 1, starts: 1, perMs: 1 }],
    usesKeyHoldOrSequence: true,
    hasMessages: true,
    namesWithDeadline: [
      ["start_by", ["note"]],
      ["finish_by", ["note"]],
    ],
    cancelsRunningNames: { note: "note" },
    schedules: { nightly: { cron: "0 3 * * *" } },
    userScheduleJobs: ["note"],
    extraFragments: [setupVersionFragment(tableNames())],
  });
  const known = texts.length;
  await expect(find({ run: () => Promise.reject(SENT_SENTINEL) }, "quick")).rejects.toBe(
    SENT_SENTINEL,
  );
  const sql = formatSql(texts.splice(known).at(-1)?.text ?? "");
  await expect(`${sql}\n`).toMatchFileSnapshot(`${SNAPSHOTS}/${FULL_DUE_CHECK}.sql`);
});

test("every snapshot belongs to a statement that is still snapshotted", () => {
  const files = readdirSync(`test/source/${SNAPSHOTS}`);
  const expected = [...snapshotted, FULL_DUE_CHECK].map((name) => `${name}.sql`);
  expect(files.filter((file) => !expected.includes(file))).toEqual([]);
});
