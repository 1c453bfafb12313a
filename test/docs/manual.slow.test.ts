import { expect, test } from "vitest";
import { GUIDE, manualPages } from "../../tools/assistants/manual.js";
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

test("from the README on, each page of the guide ends with a link to the next", () => {
  const guide = listed.filter(({ group }) => group === GUIDE).map(({ path }) => path);
  const nextPages = ["README.md", ...guide].map(readPage).map((page) => {
    const [, text = ""] = page.text.split("\n## Next\n");
    const [target = ""] = extractLinks({ ...page, text });
    return resolveLinkPath(page, target.split("#")[0] ?? "");
  });
  expect(nextPages).toEqual([...guide, "docs/README.md"]);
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
