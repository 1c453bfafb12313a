import { Comment, DeclarationReflection, ReflectionFlag, ReflectionKind } from "typedoc";
import { expect, test } from "vitest";
import { findDocGaps } from "../../tools/reference/gaps.js";
import { referencePages } from "../../tools/reference/pages.js";
import { ENTRY_POINTS, readApi } from "../../tools/reference/read-api.js";
import { brokenLinks } from "./broken-links.js";
import { readPage, readReference } from "./pages.js";

const api = await readApi();
const pages = referencePages(api);

test("docs/api matches the output of npm run docs:api", () => {
  const written = readReference();
  expect(written.map(({ path }) => path).sort()).toEqual([...pages.keys()].sort());
  for (const { path, text } of written) expect(text, path).toBe(pages.get(path));
});

test("the reference has a page for each entry point of the package", () => {
  const { exports } = JSON.parse(readPage("package.json").text) as { exports: object };
  const entries = Object.keys(exports)
    .filter((path) => path !== "./package.json")
    .map((path) => path.slice(2) || "index");
  expect(Object.keys(ENTRY_POINTS).sort()).toEqual(entries.sort());
});

test("the API reference documents every export, option, method and default", () => {
  expect(findDocGaps(api, pages)).toEqual([]);
});

test("the API reference check reports an option that is unlisted or lacks a doc comment or @default", () => {
  const options = new DeclarationReflection("NewOptions", ReflectionKind.Interface);
  options.comment = new Comment([{ kind: "text", text: "The options." }]);
  const option = new DeclarationReflection("forgotten", ReflectionKind.Property, options);
  option.flags.setFlag(ReflectionFlag.Optional, true);
  options.children = [option];
  const gaps = findDocGaps(
    new Map([["index", [options]]]),
    new Map([["index.md", "### NewOptions"]]),
  );
  expect(gaps.map((gap) => gap.replace(/^.*: /, ""))).toEqual([
    "forgotten has no @default.",
    "forgotten has no comment.",
    "forgotten is on no page.",
  ]);
});

test("every options type mentioned in the API reference has its own section", () => {
  const text = [...pages.values()].join("\n");
  const named = new Set(text.match(/\b[A-Z]\w*(Options|Config|Settings|Filter|Spec)\b/g));
  expect([...named].filter((name) => !text.includes(`\n### ${name}\n`))).toEqual([]);
  expect(named.size).toBeGreaterThan(20);
});

test.each([
  ["queue.schedule", "options: UserScheduleOptions | IntervalUserScheduleOptions,"],
  ["queue.send", "): Promise<Sent>"],
  ["queue.enqueueMany", "items: EnqueueItem[]"],
])("the signature of %s has %s", (name, text) => {
  expect(pages.get("docs/api/index.md")?.split(`#### ${name}\n`)[1]?.split("```")[1]).toContain(
    text,
  );
});

test("no options in the API reference have a primitive type", () => {
  expect([...pages.values()].join("\n")).not.toMatch(/\boptions\??: (string|number|boolean)\b/);
});

test("the API reference has no broken links or anchors", () => {
  expect(readReference().flatMap(brokenLinks)).toEqual([]);
});

test("the API reference mentions no source files or ADRs", () => {
  const found = readReference().flatMap(({ text }) => text.match(/.*(\bsrc\/|\bADR\b).*/g) ?? []);
  expect(found).toEqual([]);
});
