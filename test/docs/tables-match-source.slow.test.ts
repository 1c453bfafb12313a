import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { QueueEvent } from "drizzle-queue";
import { queueJobs } from "drizzle-queue/schema";
import { logEvents } from "drizzle-queue/worker";
import ts from "typescript";
import { expect, test } from "vitest";
import { COMMANDS } from "../../src/cli/command-list.js";
import { extractInlineCode, type Page, projectFolder, readPage, tableRows } from "./pages.js";

const errors = readPage("docs/reference/errors.md");
const events = tableRows(readPage("docs/reference/events.md"), ["event", "level"]);

test("docs/reference/errors.md documents exactly the error codes in the source", () => {
  expect(headingsUnder(errors, "Codes of QueueError")).toEqual(
    readStringLiterals("src/errors.ts", "QueueErrorCode"),
  );
  expect(headingsUnder(errors, "Codes of AttemptError")).toEqual(
    readStringLiterals("src/errors.ts", "AttemptErrorCode"),
  );
});

test("docs/reference/errors.md documents the error codes that appear only in job rows", () => {
  const written = new Set(
    sourceFiles(["src/engine", "src/features", "src/row"]).flatMap((text) =>
      [...text.matchAll(/\bcode'?[:,] ["']([A-Z]+_[A-Z]+)["']/g)].map(([, code]) => code ?? ""),
    ),
  );
  expect(headingsUnder(errors, "Codes stored only in job rows")).toEqual([...written].sort());
});

test("docs/reference/events.md lists every event", () => {
  const documented = events.map((row) => extractInlineCode(row["event"] ?? "")[0] ?? "");
  expect(documented.sort()).toEqual([...parseEventTypes()].sort());
});

test("docs/reference/events.md gives each event's log level", () => {
  const logged: string[] = [];
  const at = (level: string) => (type: string) => void logged.push(`${type} ${level}`);
  const logger = { debug: at("debug"), info: at("info"), warn: at("warn"), error: at("error") };
  const listener = logEvents(logger);
  const types = events.map((row) => extractInlineCode(row["event"] ?? "")[0]);
  for (const type of types) listener.event({ type } as QueueEvent);
  expect(logged).toEqual(types.map((type, index) => `${type} ${events[index]?.["level"]}`));
});

test("docs/reference/cli.md lists every command", () => {
  const rows = tableRows(readPage("docs/reference/cli.md"), ["to", "commands"]);
  expect(rows.flatMap((row) => extractInlineCode(row["commands"] ?? "")).sort()).toEqual(
    COMMANDS.map(({ name }) => name).sort(),
  );
});

test("docs/reference/cli.md lists every doctor check", () => {
  const checks = tableRows(readPage("docs/reference/cli.md"), ["check", "level", "finds"]);
  expect(checks.flatMap((row) => extractInlineCode(row["check"] ?? "")).sort()).toEqual(
    readStringLiterals("src/operator/doctor/finding.ts", "DoctorCheckName"),
  );
});

test("docs/reference/schema.md lists every job status", () => {
  const rows = tableRows(readPage("docs/reference/schema.md"), ["`status`", "means", "next"]);
  const states = readStringLiterals("src/row/types.ts", "JOB_STATES");
  expect(rows.flatMap((row) => extractInlineCode(row["`status`"] ?? "")).sort()).toEqual(states);
  const next = rows.flatMap((row) => extractInlineCode(row["next"] ?? ""));
  expect(next.filter((state) => !states.includes(state))).toEqual([]);
});

test("docs/contributing/state-machine.md mentions only existing states and columns", () => {
  const page = readPage("docs/contributing/state-machine.md");
  const states = readStringLiterals("src/row/types.ts", "JOB_STATES");
  const steps = tableRows(page, ["step", "from", "to"]);
  const named = steps.flatMap((row) => [
    ...extractInlineCode(row["from"] ?? ""),
    ...extractInlineCode(row["to"] ?? ""),
  ]);
  expect([...new Set(named)].sort()).toEqual(states);
  const columns = Object.values(queueJobs).flatMap((column) =>
    typeof column === "object" && column !== null && "name" in column ? [String(column.name)] : [],
  );
  const changed = steps
    .flatMap((row) => extractInlineCode(row["what else changes"] ?? ""))
    .filter((code) => /^[a-z_]+$/.test(code));
  expect(changed.filter((column) => !columns.includes(column))).toEqual([]);
  expect(changed.length).toBeGreaterThan(10);
});

const count = (value: number): string => value.toLocaleString("en-US");
const bytes = (value: number): string => `${count(value)} bytes`;
const kib = (value: number): string => `${value / 2 ** 10} KiB`;
const mib = (value: number): string => `${value / 2 ** 20} MiB`;
const days = (value: number): string => `${value} days`;

test.each([
  ["a payload", "create-queue.ts", "MAX_PAYLOAD_BYTES", mib],
  ["payloads claimed at once", "row/payload-budget.ts", "PAYLOAD_BUDGET_BYTES", mib],
  ["a [context]", "define/job-context.ts", "MAX_CONTEXT_BYTES", kib],
  ["nesting", "define/json-value.ts", "MAX_DEPTH", count],
  ["all jobs of one `enqueueMany`", "enqueue/prepare-job.ts", "MAX_ENQUEUE_BATCH_LENGTH", count],
  ["the name of a job", "base/options.ts", "MAX_NAME_BYTES", bytes],
  ["an idempotency key", "define/tenant.ts", "MAX_KEY_BYTES", bytes],
  ["[tags]", "define/tags.ts", "MAX_TAGS", count],
  ["the value of a tag", "define/tags.ts", "MAX_TAG_BYTES", bytes],
  ["`max` of a", "engine/attempt/handlers.ts", "MAX_BATCH_SIZE", count],
  ["steps and waits", "features/steps/step-rules.ts", "MAX_STEPS", count],
  ["jobs in one `step.jobs`", "features/steps/children.ts", "MAX_CHILDREN_PER_STEP", count],
  ["the results of one", "features/steps/sql/children.ts", "MAX_RESULTS_BYTES", mib],
  ["caught errors", "features/steps/step-rules.ts", "MAX_STEP_ERRORS", count],
  ["the body or headers", "features/steps/errors/store-response.ts", "MAX_BODY_BYTES", bytes],
  ["the other fields of", "features/steps/errors/stored-error.ts", "MAX_FIELD_CHARACTERS", count],
  ["the body or headers", "features/steps/errors/step-errors.ts", "SHORT_BODY_BYTES", bytes],
  ["the values of steps", "features/steps/sql/follow-up-steps.ts", "MAX_STEP_VALUES_BYTES", mib],
  ["how long a message", "features/steps/worker.ts", "MESSAGE_RETENTION_DAYS", days],
  ["output |", "features/output/chunk-list.ts", "MAX_CHUNKS", count],
  ["output |", "features/output/chunk-list.ts", "MAX_OUTPUT_BYTES", mib],
  ["the log", "features/output/log-lines.ts", "MAX_LOG_BYTES", mib],
  ["one line of the log", "features/output/log-lines.ts", "MAX_MESSAGE_LENGTH", count],
  ["the note of a", "features/progress/worker.ts", "MAX_NOTE_LENGTH", count],
  ["`running` of a queue", "define/queue-limits.ts", "MAX_LIMIT_VALUE", count],
  ["`perKey.starts.count`", "define/queue-limits.ts", "MAX_KEY_STARTS", count],
  ["a cron pattern", "features/schedules/cron-pattern.ts", "MAX_CRON_BYTES", bytes],
  ["jobs that one action", "dashboard/actions/select-jobs.ts", "MAX_JOBS_PER_ACTION", count],
] as const)(
  "the limit for %s in docs/reference/limits.md equals the constant in the source (%s, %s)",
  (what, path, name, written) => {
    const rows = readPage("docs/reference/limits.md").text.split("\n");
    const [, , limit] = rows.find((row) => row.startsWith(`| ${what}`))?.split("|") ?? [];
    expect(limit).toMatch(
      new RegExp(` ${written(readNumericConstant(`src/${path}`, name))}(?!,?\\d)`),
    );
  },
);

/** The value of a constant that is written as a number, or as a product of numbers. */
function readNumericConstant(path: string, name: string): number {
  const [, product = "NaN"] = new RegExp(`const ${name} = (.+);`).exec(parse(path).text) ?? [];
  return product.split("*").reduce((all, factor) => all * Number(factor.replaceAll("_", "")), 1);
}

/** The names in the `###` headings of a `##` section. */
function headingsUnder({ text }: Page, section: string): readonly string[] {
  const [, rest = ""] = text.split(`\n## ${section}\n`);
  const [body = ""] = rest.split("\n## ");
  return [...body.matchAll(/^### `(.+)`$/gm)].map(([, name]) => name ?? "").sort();
}

function sourceFiles(folders: readonly string[]): readonly string[] {
  return folders.flatMap((folder) =>
    readdirSync(join(projectFolder, folder), { recursive: true, encoding: "utf8" })
      .filter((name) => name.endsWith(".ts"))
      .map((name) => readFileSync(join(projectFolder, folder, name), "utf8")),
  );
}

/** The string literals in the declaration of the type or variable `name`. */
function readStringLiterals(path: string, name: string): readonly string[] {
  const literals: string[] = [];
  const collect = (node: ts.Node): void => {
    if (ts.isStringLiteral(node)) literals.push(node.text);
    ts.forEachChild(node, collect);
  };
  const visit = (node: ts.Node): void => {
    const isTarget =
      (ts.isTypeAliasDeclaration(node) || ts.isVariableDeclaration(node)) &&
      node.name.getText() === name;
    if (isTarget) collect(node);
    else ts.forEachChild(node, visit);
  };
  visit(parse(path));
  return literals.sort();
}

const parse = (path: string): ts.SourceFile =>
  ts.createSourceFile(
    path,
    readFileSync(join(projectFolder, path), "utf8"),
    ts.ScriptTarget.ES2023,
    true,
  );

/** The `type` of each member of the `QueueEvent` union. */
function parseEventTypes(): readonly string[] {
  return ["src/base/events.ts", "src/base/action-event.ts"].flatMap((path) =>
    [...parse(path).text.matchAll(/\breadonly type: "([^"]+)"/g)].map(([, type]) => type ?? ""),
  );
}
