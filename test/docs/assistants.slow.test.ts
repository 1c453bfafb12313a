import { expect, test } from "vitest";
import { buildGuide, extractGuideSections, GUIDE_PATH } from "../../tools/assistants/guide.js";
import { buildLlmsTxt } from "../../tools/assistants/llms-txt.js";
import { brokenLinks } from "./broken-links.js";
import { extractLinks, isShipped, readPage, readPages } from "./pages.js";

const index = readPage("llms.txt");
const guidePage = readPage(GUIDE_PATH);

test("llms.txt and the guide for AI assistants match the output of npm run docs:llms", () => {
  expect(index.text).toBe(buildLlmsTxt());
  expect(guidePage.text).toBe(buildGuide());
});

test("llms.txt links to every page of the manual", () => {
  const linked = extractLinks(index);
  const manual = readPages().filter(({ path }) => /^docs\/[\w-]+\.md$/.test(path));
  // state-machine.md is for maintainers, and is linked from the architecture page.
  const expected = manual.map(({ path }) => path).filter((path) => !path.includes("state-machine"));
  expect(expected.filter((path) => isShipped(path) && !linked.includes(path))).toEqual([]);
});

test("llms.txt and the guide for AI assistants have no broken links", () => {
  expect(extractLinks(guidePage).length).toBeGreaterThan(5);
  expect([index, guidePage].flatMap(brokenLinks)).toEqual([]);
});

test("the guide for AI assistants covers the core API", () => {
  for (const name of ["defineJob", "enqueue(tx", "createWorker", "commit(", "step(", "runHandler"])
    expect(guidePage.text).toContain(name);
});

test("a docs section copied into the guide for AI assistants has its relative links rewritten, except in code", () => {
  const text = `# Title

<!-- guide -->
## Part

See [above](#title), [jobs](jobs.md#define), [a program](../examples/demo/main.ts) and [more](https://example.com/a).

\`\`\`ts
f(a[0](b));
\`\`\`
<!-- /guide -->
Not this.
`;
  expect(extractGuideSections({ path: "docs/page.md", text })).toEqual([
    `## Part

See [above](../../docs/page.md#title), [jobs](../../docs/guide/jobs.md#define), [a program](../../examples/demo/main.ts) and [more](https://example.com/a).

\`\`\`ts
f(a[0](b));
\`\`\``,
  ]);
});

test("building the guide for AI assistants fails if a <!-- guide --> marker is never closed", () => {
  const text = "<!-- guide -->\nIt goes on for ever.\n";
  expect(() => extractGuideSections({ path: "docs/page.md", text })).toThrow(
    /docs\/page\.md: .*partner/,
  );
});
