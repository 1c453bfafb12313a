import { expect, test } from "vitest";
import { GUIDE_PATH } from "../../tools/assistants/guide.js";
import { manualPages } from "../../tools/assistants/manual.js";
import { isExternalLink, resolveLinkPath } from "./broken-links.js";
import {
  codeBlocks,
  extractInlineCode,
  extractLinks,
  isShipped,
  type Page,
  readPage,
  readPages,
  readReference,
  stripCodeBlocks,
} from "./pages.js";

const CONTRIBUTOR_PAGES = ["docs/architecture.md", "docs/proof.md", "docs/state-machine.md"];

const { version } = JSON.parse(readPage("package.json").text) as {
  readonly version: string;
};
const listed = manualPages();
const guidePages = ["README.md", "llms.txt", GUIDE_PATH, ...listed.map(({ path }) => path)]
  .filter((path) => !path.startsWith("docs/api/"))
  .map(readPage);
const userPages = [...guidePages, ...readReference()];

const describesCurrentVersion = ({ path }: Page): boolean => !path.startsWith("docs/upgrading");

test("the README lists each user-facing page in docs/ exactly once", () => {
  const pages = readPages()
    .map(({ path }) => path)
    .filter((path) => /^docs\/[\w-]+\.md$/.test(path) && !CONTRIBUTOR_PAGES.includes(path));
  expect(listed.map(({ path }) => path).sort()).toEqual([...pages, "docs/api/README.md"].sort());
});

test("pages in the npm package link only to files that are also in the package", () => {
  const pages = [...userPages, ...readPages()].filter(({ path }) => isShipped(path));
  const outside = pages.flatMap((page) =>
    extractLinks(page)
      .filter((target) => !isExternalLink(target))
      .filter((target) => !isShipped(resolveLinkPath(page, target.split("#")[0] ?? "")))
      .map((target) => `${page.path}: ${target}`),
  );
  expect(outside).toEqual([]);
  expect(["src/index.ts", "tools/bench/main.ts", "docs/adr/README.md"].filter(isShipped)).toEqual(
    [],
  );
});

test("only the upgrade guide mentions earlier versions", () => {
  const earlier = [...readPage("CHANGELOG.md").text.matchAll(/^## \[?(\d+\.\d+\.\d+)/gm)]
    .map(([, released = ""]) => released)
    .filter((released) => released !== version);
  const found = userPages
    .filter(describesCurrentVersion)
    // llms.txt quotes the first sentence of each upgrade page.
    .map(({ path, text }) => ({ path, text: text.replaceAll(/^- .*\(docs\/upgrading.*$/gm, "") }))
    .flatMap(({ path, text }) =>
      (text.match(/\d+(\.\d+){2,}/g) ?? [])
        .filter((named) => earlier.includes(named))
        .map((named) => `${path}: ${named}`),
    );
  expect(found).toEqual([]);
  expect(earlier).toContain("0.1.0");
});

/** Names that are deprecated as options but still current as result or event fields. */
const DEPRECATION_EXEMPTIONS: Readonly<Record<string, readonly string[]>> = {
  "docs/events.md": ["delayMs"],
};

test("only the upgrade guide mentions deprecated names", () => {
  const deprecated = readReference().flatMap(({ text }) =>
    extractInlineCode(text.split("\n## Deprecated\n")[1] ?? ""),
  );
  const found = guidePages.filter(describesCurrentVersion).flatMap((page) => {
    const code = [
      ...extractInlineCode(stripCodeBlocks(page)),
      ...codeBlocks(page).map((block) => block.code),
    ];
    const words =
      code
        .join("\n")
        .replaceAll(/\/\/.*/g, "")
        .match(/\w+/g) ?? [];
    return [...new Set(words)]
      .filter(
        (word) => deprecated.includes(word) && !DEPRECATION_EXEMPTIONS[page.path]?.includes(word),
      )
      .map((word) => `${page.path}: ${word}`);
  });
  expect(found).toEqual([]);
  expect(deprecated).toEqual(expect.arrayContaining(["delayMs", "exponential", "gracePeriodMs"]));
});
