import { expect, test } from "vitest";
import { buildLlmsTxt } from "../../tools/assistants/llms-txt.js";
import { buildSkill, extractSkillSections, SKILL_PATH } from "../../tools/assistants/skill.js";
import { brokenLinks } from "./broken-links.js";
import { extractLinks, isShipped, readPage, readPages } from "./pages.js";

const index = readPage("llms.txt");
const skillPage = readPage(SKILL_PATH);

test("llms.txt and the skill match the output of npm run docs:llms", () => {
  expect(index.text).toBe(buildLlmsTxt());
  expect(skillPage.text).toBe(buildSkill());
});

test("llms.txt links to every page of the manual", () => {
  const linked = extractLinks(index);
  const expected = readPages()
    .map(({ path }) => path)
    .filter((path) => /^docs\/(guide|reference)\//.test(path));
  expect(expected.length).toBeGreaterThan(40);
  expect(expected.filter((path) => isShipped(path) && !linked.includes(path))).toEqual([]);
});

test("llms.txt and the skill have no broken links", () => {
  expect(extractLinks(skillPage).length).toBeGreaterThan(5);
  expect([index, skillPage].flatMap(brokenLinks)).toEqual([]);
});

test("the skill covers the core API", () => {
  for (const name of ["defineJob", "enqueue(tx", "createWorker", "commit(", "step(", "runHandler"])
    expect(skillPage.text).toContain(name);
  for (const name of ["cron:", "admin.cancel(", "limits:"]) expect(skillPage.text).toContain(name);
  for (const name of ["whenFailed:", "whenCancelled:", "progress(", "step.commit(", "keepKey:"])
    expect(skillPage.text).toContain(name);
});

test("building the skill fails if its source omits a marked section, or names an unknown one", () => {
  expect(() => buildSkill("# Skill\n")).toThrow(/does not include .*docs\/guide\/steps\.md 1/);
  expect(() => buildSkill("<!-- include docs/guide/steps.md 99 -->\n")).toThrow(/99 is missing/);
});

test("a docs section copied into the skill has its relative links rewritten, except in code", () => {
  const text = `# Title

<!-- skill -->
## Part

See [above](#title), [jobs](jobs.md#define), [a program](../examples/demo/main.ts) and [more](https://example.com/a).

\`\`\`ts
f(a[0](b));
\`\`\`
<!-- /skill -->
Not this.
`;
  expect(extractSkillSections({ path: "docs/page.md", text })).toEqual([
    `## Part

See [above](../../docs/page.md#title), [jobs](../../docs/jobs.md#define), [a program](../../examples/demo/main.ts) and [more](https://example.com/a).

\`\`\`ts
f(a[0](b));
\`\`\``,
  ]);
});

test.each(["#", "##", "###"])("a section titled with %s gets level 2 in the skill", (level) => {
  const code = "```sh\n# a comment\n```";
  const text = `<!-- skill -->\n${level} Title\n\n${level}# Part\n\n${code}\n<!-- /skill -->\n`;
  expect(extractSkillSections({ path: "docs/page.md", text })).toEqual([
    `## Title\n\n### Part\n\n${code}`,
  ]);
});

test("building the skill fails if a <!-- skill --> marker is never closed", () => {
  const text = "<!-- skill -->\nIt goes on for ever.\n";
  expect(() => extractSkillSections({ path: "docs/page.md", text })).toThrow(
    /docs\/page\.md: .*partner/,
  );
});
