import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { projectFolder, readPage } from "../../test/docs/pages.js";
import { GUIDE, manualPages } from "./manual.js";
import { SKILL_PATH } from "./skill.js";

/**
 * Builds the package's index for coding assistants, in the format of https://llmstxt.org. Links are
 * relative, so they point to the installed version.
 */
export function buildLlmsTxt(): string {
  const [, summary = ""] = /^# .+\n\n(.+)\n/.exec(readPage("README.md").text) ?? [];
  return `# drizzle-queue

> ${withoutLinks(summary)}

These files belong to the installed version. Read the skill before you write code for jobs, then the page that answers your question. The guide leads in order to a tested, deployed worker. Open a topic only when you need it.

## Skill

- [Skill](${SKILL_PATH}): define, enqueue, run and test jobs, and avoid common mistakes

${manualSections().join("\n\n")}

## Examples

${exampleLinks().join("\n")}

## Optional

- [Changes](CHANGELOG.md): release notes
- [Proof](docs/contributing/proof.md): what was measured and tested
`;
}

const withoutLinks = (text: string): string => text.replaceAll(/\[([^\]]+)\]\([^)]+\)/g, "$1");

/** A section for each group of the manual, with the first sentence of each page. */
function manualSections(): readonly string[] {
  const pages = manualPages();
  return [...new Set(pages.map(({ group }) => group))].map((name) => {
    const lines = pages
      .filter(({ group }) => group === name)
      .flatMap(({ title, path }) => [
        `- [${title}](${path}): ${firstSentence(path)}`,
        ...(path === "docs/api/README.md" ? entryPointLinks() : []),
      ]);
    return `## ${name === GUIDE ? name : `Topics: ${name}`}\n\n${lines.join("\n")}`;
  });
}

/** A line for each page of the API reference. */
const entryPointLinks = (): readonly string[] =>
  [...readPage("docs/api/README.md").text.matchAll(/^## \[(.+)\]\((.+)\)$/gm)].map(
    ([, name, file]) => `- [${name}](docs/api/${file}): ${firstSentence(`docs/api/${file}`)}`,
  );

/** One list item per app and program in examples/, with the first sentence of its description. */
const exampleLinks = (): readonly string[] =>
  [
    { folder: "examples/apps", file: "README.md" },
    { folder: "examples", file: "main.ts" },
  ].flatMap(({ folder, file }) =>
    readdirSync(join(projectFolder, folder))
      .sort()
      .map((name) => ({ name, path: `${folder}/${name}/${file}` }))
      .filter(({ path }) => existsSync(join(projectFolder, path)))
      .map(({ name, path }) => `- [${name}](${path}): ${firstSentence(path)}`),
  );

function firstSentence(path: string): string {
  const text = readFileSync(join(projectFolder, path), "utf8")
    .replaceAll(/^<!--.*-->$/gm, "")
    .replace(/^\s*(\/\*\*|# .+)\s+(\* )?/, "");
  const [sentence] = /^[\s\S]+?(\.(?=\s)|(?=:\n\n))/.exec(text) ?? [];
  if (sentence === undefined) throw new Error(`${path} does not begin with a sentence.`);
  return withoutLinks(sentence.replaceAll(/\s+(\* )?/g, " "));
}
