import { posix } from "node:path";
import { type Page, readPage } from "../../test/docs/pages.js";
import { manualPages } from "./manual.js";

/** The path at which coding assistants discover a package's skills. */
export const SKILL_PATH = "skills/drizzle-queue/SKILL.md";

/** The skill's own text. It is as deep in the tree as the skill, so its links need no change. */
export const SKILL_SOURCE_PATH = "tools/assistants/skill-source.md";

/**
 * Builds the skill from its source, in which a line such as `<!-- include docs/guide/jobs.md 2 -->`
 * stands for that page's second section between `<!-- skill -->` and `<!-- /skill -->`.
 *
 * @throws unless the source includes each marked section of the manual exactly once.
 */
export function buildSkill(source: string = readPage(SKILL_SOURCE_PATH).text): string {
  const unused = new Map<string, string>(
    manualPages().flatMap(({ path }) =>
      extractSkillSections(readPage(path)).map(
        (text, index) => [`${path} ${index + 1}`, text] as const,
      ),
    ),
  );
  const skill = source.replaceAll(/^<!-- include (.+) -->$/gm, (_, name: string) => {
    const text = unused.get(name);
    if (text === undefined) throw new Error(`The section ${name} is missing, or included twice.`);
    unused.delete(name);
    return text;
  });
  if (unused.size > 0)
    throw new Error(`${SKILL_SOURCE_PATH} does not include ${[...unused.keys()].join(", ")}.`);
  return skill;
}

/**
 * Returns the sections of a page that are marked for the skill.
 *
 * @throws if a marker is unmatched.
 */
export function extractSkillSections(page: Page): readonly string[] {
  const parts = [...page.text.matchAll(/^<!-- skill -->\n([\s\S]*?)^<!-- \/skill -->$/gm)];
  const marks = page.text.match(/<!-- \/?skill -->/g) ?? [];
  if (marks.length !== 2 * parts.length)
    throw new Error(`${page.path}: a <!-- skill --> or <!-- /skill --> has no partner.`);
  return parts.map(([, text = ""]) => relocateSection(text.trim(), page.path));
}

/**
 * Rewrites a section's relative links to resolve from the skill, and shifts its headings so that
 * its title has level 2. A deeper title would fall under the section of an unrelated page.
 */
function relocateSection(text: string, path: string): string {
  const titleLevel = /^#+(?= )/.exec(text)?.[0].length ?? 2;
  const up = posix.relative(posix.dirname(SKILL_PATH), ".");
  const link = (target: string): string =>
    target.startsWith("#")
      ? posix.join(up, path) + target
      : posix.join(up, posix.dirname(path), target);
  return text
    .split(/(^```[\s\S]*?^```$)/m)
    .map((piece) =>
      piece.startsWith("```")
        ? piece
        : piece
            .replace(/^#+(?= )/gm, ({ length }) => "#".repeat(Math.max(2, length - titleLevel + 2)))
            .replaceAll(/\]\((?!https:)([^)\s]+)\)/g, (_, target) => `](${link(target)})`),
    )
    .join("");
}
