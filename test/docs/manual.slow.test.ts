import { expect, test } from "vitest";
import { manualPages } from "../../tools/assistants/manual.js";
import { SKILL_PATH } from "../../tools/assistants/skill.js";
import { isExternalLink, resolveLinkPath } from "./broken-links.js";
import { extractLinks, isShipped, readPage, readPages, readReference } from "./pages.js";

const listed = manualPages();

test("the contents list each user-facing page in docs/ exactly once", () => {
  const pages = readPages()
    .map(({ path }) => path)
    .filter((path) => /^docs\/(?!contributing\/|README)/.test(path));
  expect(listed.map(({ path }) => path).sort()).toEqual([...pages, "docs/api/README.md"].sort());
});

test("pages in the npm package link only to files that are also in the package", () => {
  const generated = [readPage("llms.txt"), readPage(SKILL_PATH), ...readReference()];
  const pages = [...generated, ...readPages()].filter(({ path }) => isShipped(path));
  const outside = pages.flatMap((page) =>
    extractLinks(page)
      .filter((target) => !isExternalLink(target))
      .filter((target) => !isShipped(resolveLinkPath(page, target.split("#")[0] ?? "")))
      .map((target) => `${page.path}: ${target}`),
  );
  expect(outside).toEqual([]);
  expect(
    ["src/index.ts", "tools/bench/main.ts", "docs/contributing/adr/README.md"].filter(isShipped),
  ).toEqual([]);
});
