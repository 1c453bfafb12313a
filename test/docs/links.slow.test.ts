import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { brokenLinks, isExternalLink, resolveLinkPath } from "./broken-links.js";
import {
  extractInlineCode,
  extractLinks,
  isShipped,
  projectFolder,
  readPage,
  readPages,
  stripCodeBlocks,
} from "./pages.js";

const pages = readPages();

test("the docs have no broken links or anchors", () => {
  expect(pages.flatMap(extractLinks).length).toBeGreaterThan(50);
  expect(pages.flatMap(brokenLinks)).toEqual([]);
});

test("test/guarantees/README.md links to every test in its folder", () => {
  const referenced = extractLinks(readPage("test/guarantees/README.md"));
  const tests = readdirSync(join(projectFolder, "test/guarantees")).filter((name) =>
    name.endsWith(".test.ts"),
  );
  expect(tests.filter((test) => !referenced.includes(test))).toEqual([]);
  expect(tests.length).toBeGreaterThan(0);
});

test("every source file mentioned in docs/contributing/architecture.md exists", () => {
  const referenced = extractInlineCode(
    stripCodeBlocks(readPage("docs/contributing/architecture.md")),
  ).filter((code) => /^[a-z-]+(\/[a-z-]+)+\.ts$/.test(code));
  expect(referenced.filter((path) => !existsSync(join(projectFolder, "src", path)))).toEqual([]);
  expect(referenced.length).toBeGreaterThan(10);
});

test("every packaged page is reachable from the README, and every ADR from CONTRIBUTING.md", () => {
  const reached = new Set<string>();
  const visit = (path: string): void => {
    if (reached.has(path)) return;
    reached.add(path);
    const page = readPage(path);
    for (const target of extractLinks(page)) {
      const [file = ""] = target.split("#");
      if (file.endsWith(".md") && !isExternalLink(target)) visit(resolveLinkPath(page, file));
    }
  };
  visit("README.md");
  const shipped = pages.map(({ path }) => path).filter(isShipped);
  expect(shipped.filter((path) => !reached.has(path))).toEqual([]);

  visit("CONTRIBUTING.md");
  const docs = pages.map(({ path }) => path).filter((path) => path.startsWith("docs/"));
  expect(docs.filter((path) => !reached.has(path))).toEqual([]);
});

/** Returns the first capture group of every match in src/. */
function searchSource(pattern: RegExp): readonly string[] {
  const folder = join(projectFolder, "src");
  return readdirSync(folder, { recursive: true, encoding: "utf8" })
    .filter((name) => name.endsWith(".ts"))
    .flatMap((name) => [...readFileSync(join(folder, name), "utf8").matchAll(pattern)])
    .map(([, found]) => found ?? "");
}

test("every docs page and heading referenced in src exists", () => {
  const referenced = searchSource(/\b(docs\/[\w/-]+\.md(?:#[\w-]+)?)/g);
  const text = referenced.map((target) => `[link](${target})`).join("\n");
  expect(brokenLinks({ path: "src", text })).toEqual([]);
  expect(referenced.some((target) => target.includes("#"))).toBe(true);
});

test("every architecture decision record cited in src exists", () => {
  const cited = searchSource(/ADR (\d+)/g);
  const existing = pages.map(({ path }) => /^docs\/contributing\/adr\/(\d{4})-/.exec(path)?.[1]);
  expect(cited.filter((number) => !existing.includes(number))).toEqual([]);
  expect(new Set(cited).size).toBeGreaterThan(2);
});
