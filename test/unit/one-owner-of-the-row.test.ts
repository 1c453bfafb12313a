import { readdirSync, readFileSync } from "node:fs";
import { expect, test } from "vitest";

const COLUMN = "(?:status|outcome|finished_at|available_at|blockers|waits_for|unshifted_at)";

/** The forms in which SQL gives one of these columns a value. */
const WRITES = [
  // After `set`, or after another assignment. With `as` it is a comparison in a select list, with `"` TypeScript.
  String.raw`(?:\bset|,)\s+${COLUMN} = (?!"|.* as \w+,?$)`,
  // The first of a list of assignments that stands in a constant.
  String.raw`\x60\s*${COLUMN} = [^\x60\n]*,\s+\w+ = `,
  String.raw`\bset\s+\([^)]*\b${COLUMN}\b`,
  String.raw`insert into \{jobs\}`,
];

const writesIn = (source: string): readonly string[] =>
  source.replaceAll(/--.*$/gm, "").match(new RegExp(WRITES.join("|"), "gm")) ?? [];

test("only src/row writes a job's state and due time, and src/old-rows for the conversion", () => {
  const writers = readdirSync("src", { recursive: true, encoding: "utf8" })
    .filter((path) => path.endsWith(".ts") && !/^(row|schema)\b|\bold-rows\b/.test(path))
    .filter((path) => writesIn(readFileSync(`src/${path}`, "utf8")).length > 0);
  expect(writers).toEqual([]);
});

test.for([
  "update {jobs} set blockers = 0",
  "set attempts = 0,\n  -- Why.\n  available_at = now()",
  "const ended = `\n  status = 'done', lease_until = null`",
  "set (payload, waits_for) = row(1, 2)",
  "insert into {jobs} (name) values ('a')",
])("the search finds the write in %j", (source) => {
  expect(writesIn(source)).toHaveLength(1);
});
