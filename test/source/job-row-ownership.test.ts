import { readdirSync, readFileSync } from "node:fs";
import { expect, test } from "vitest";

const STATE_COLUMN = "(?:status|outcome|finished_at|available_at|blockers|waits_for|unshifted_at)";

/** Patterns for SQL that writes a job's state or due time. */
const WRITE_PATTERNS = [
  // An assignment after `set` or a comma. The lookahead excludes TypeScript (`"`) and comparisons
  // in a select list (`as`).
  String.raw`(?:\bset|,)\s+${STATE_COLUMN} = (?!"|.* as \w+,?$)`,
  // An assignment list at the start of a template literal.
  String.raw`\x60\s*${STATE_COLUMN} = [^\x60\n]*,\s+\w+ = `,
  String.raw`\bset\s+\([^)]*\b${STATE_COLUMN}\b`,
  String.raw`insert into \{jobs\}`,
];

/**
 * Patterns for SQL that compares a job's state with a literal. Comparing with a caller's filter
 * parameter is allowed.
 */
const COMPARISON_PATTERNS = [
  String.raw`\b(?:status|outcome) (?:=|<>|(?:not )?in|is (?:not )?distinct from) \(?'`,
  String.raw`\b(?:outcome|finished_at) is (?:not )?null`,
  String.raw`\bblockers (?:=|<>|<|>) (?:\d|\$\{)`,
];

const COMMENTS = /--.*$|^\s*(?:\/?\*|\/\/).*$/gm;

const findMatches = (patterns: readonly string[], source: string): readonly string[] =>
  source.replaceAll(COMMENTS, "").match(new RegExp(patterns.join("|"), "gm")) ?? [];

/** Searches src, except for src/row, the table definitions and the conversion of legacy rows. */
const findOutsideRowFolder = (patterns: readonly string[]): readonly string[] =>
  readdirSync("src", { recursive: true, encoding: "utf8" })
    .filter((path) => path.endsWith(".ts") && !/^(row|schema)\b|\blegacy-rows\b/.test(path))
    .flatMap((path) =>
      findMatches(patterns, readFileSync(`src/${path}`, "utf8")).map((text) => `${path}: ${text}`),
    );

test("only src/row writes a job's state and due time", () => {
  expect(findOutsideRowFolder(WRITE_PATTERNS)).toEqual([]);
});

test("only src/row compares a job's state columns with literals", () => {
  // These files read `status` from the stored outcomes of a step's children, not from job rows.
  const childOutcomeReads = /^features.steps.(sql.children|admin)\.ts: status /;
  expect(
    findOutsideRowFolder(COMPARISON_PATTERNS).filter((text) => !childOutcomeReads.test(text)),
  ).toEqual([]);
});

test.for([
  "update {jobs} set blockers = 0",
  "set attempts = 0,\n  -- Why.\n  available_at = now()",
  "const ended = `\n  status = 'done', lease_until = null`",
  "set (payload, waits_for) = row(1, 2)",
  "insert into {jobs} (name) values ('a')",
])("the lint patterns match SQL that writes a job's state columns: %j", (source) => {
  expect(findMatches(WRITE_PATTERNS, source)).toHaveLength(1);
});

test.for([
  "where job.status = 'queued'",
  "and outcome in ('failed', 'cancelled')",
  "where finished_at is not null",
  "and blockers < 1",
])("the lint patterns match SQL that filters on a job's state columns: %j", (source) => {
  expect(findMatches(COMPARISON_PATTERNS, source)).toHaveLength(1);
});
