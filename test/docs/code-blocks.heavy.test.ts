import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { extractSnippets, isExcerpt, type Snippet, typeErrors } from "./compile.js";
import { projectFolder, readPages } from "./pages.js";

const allBlocks = readPages().flatMap(extractSnippets);
/** `npm run typecheck` already compiles the files of the excerpts. */
const excerpts = allBlocks.filter(isExcerpt);
const blocks = allBlocks.filter((block) => !excerpts.includes(block));
const examples = sourceFiles().flatMap(extractExamples);
const invalidSnippet: Snippet = {
  at: "wrong:7",
  folder: "wrong",
  code: 'await db.transaction((tx) => queue.enqueue(tx, "reprot", { reportId }));',
};

/** Compile all snippets together, since loading the types of Drizzle and zod dominates the time. */
const errors = typeErrors([...blocks, ...examples, invalidSnippet]);
const errorsInSnippets = (snippets: readonly Snippet[]): readonly string[] =>
  errors.filter((error) => snippets.some(({ at }) => error.startsWith(`${at},`)));

test("every block of TypeScript in the docs compiles", () => {
  expect(blocks.length).toBeGreaterThan(8);
  expect(errorsInSnippets(blocks)).toEqual([]);
});

test("every excerpt from an example app matches its source file", () => {
  const unindented = (text: string): string => text.replaceAll(/^ +/gm, "");
  expect(excerpts.length).toBeGreaterThan(5);
  for (const { at, code } of excerpts) {
    const [first = "", ...lines] = code.split("\n");
    const path = first.slice(3).replace(/^saas/, "examples/apps/saas");
    const file = readFileSync(join(projectFolder, path), "utf8");
    expect(unindented(file), at).toContain(unindented(lines.join("\n")));
  }
});

test("every example in a doc comment compiles", () => {
  expect(examples.length).toBeGreaterThan(8);
  expect(errorsInSnippets(examples)).toEqual([]);
});

test("reports the location of a code block that does not compile", () => {
  expect(errors).toHaveLength(1);
  expect(errors[0]).toMatch(/^wrong:7, line 1 of it: .*"reprot"/);
});

function sourceFiles(): readonly string[] {
  return readdirSync(join(projectFolder, "src"), { recursive: true, encoding: "utf8" })
    .filter((name) => name.endsWith(".ts"))
    .map((name) => `src/${name}`);
}

/** Extracts the code of each `@example` in a file's doc comments. */
function extractExamples(path: string): readonly Snippet[] {
  const text = readFileSync(join(projectFolder, path), "utf8");
  return [...text.matchAll(/^ *\* @example\n((?: *\*(?!\/).*\n)+)/gm)].map((match, index) => ({
    at: `${path}:${text.slice(0, match.index).split("\n").length + 1}`,
    folder: `${path.replaceAll(/\W/g, "-")}-${index}`,
    code: (match[1] ?? "").replaceAll(/^ *\* ?/gm, ""),
  }));
}
