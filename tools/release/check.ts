/**
 * Checks that this commit can be published under a tag. The publish workflow runs it first.
 *
 *     npm run release:check -- v1.2.3
 */
import process from "node:process";
import manifest from "../../package.json" with { type: "json" };
import { isShipped, readPages } from "../../test/docs/pages.js";
import { findProblems } from "./problems.js";

const tag = process.argv[2] ?? `v${manifest.version}`;
const problems = findProblems({
  tag,
  manifest,
  pages: readPages().filter(({ path }) => isShipped(path)),
  githubRepository: process.env["GITHUB_REPOSITORY"],
});

if (problems.length === 0) {
  process.stdout.write(`${tag} is ready to publish.\n`);
} else {
  const list = problems.map((problem) => `- ${problem}\n`).join("");
  process.stderr.write(`${tag} cannot be published (see RELEASING.md):\n${list}`);
  process.exitCode = 1;
}
