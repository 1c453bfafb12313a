import { expect, test } from "vitest";
import { type Candidate, findProblems } from "../../tools/release/problems.js";

const changelog = (heading: string) => ({
  path: "CHANGELOG.md",
  text: `# Changelog\n\n## ${heading}\n\n## 1.2.2 (2030-01-01)\n`,
});
const dated = changelog("1.2.3 (2030-01-02)");
const ready: Candidate = {
  tag: "v1.2.3",
  manifest: { version: "1.2.3", repository: { url: "git+https://github.com/owner/repo.git" } },
  pages: [dated],
  githubRepository: "owner/repo",
};

test("a prepared release has no problems, in the workflow or on a maintainer's machine", () => {
  expect(findProblems(ready)).toEqual([]);
  expect(findProblems({ ...ready, githubRepository: undefined })).toEqual([]);
});

test.for<readonly [string, Partial<Candidate>, string]>([
  ["another version's tag", { tag: "v1.2.4" }, "The tag is v1.2.4"],
  [
    "no repository",
    { manifest: { version: "1.2.3" }, githubRepository: undefined },
    "repository.url=git+https://github.com/OWNER/REPO.git",
  ],
  [
    "another repository",
    { githubRepository: "Owner/repo" },
    "repository.url=git+https://github.com/Owner/repo.git",
  ],
  ["an unreleased changelog", { pages: [changelog("Unreleased")] }, 'Name it "1.2.3 (YYYY-MM-DD)"'],
  [
    "the placeholder repository",
    {
      manifest: { version: "1.2.3", repository: { url: "git+https://github.com/OWNER/REPO.git" } },
      githubRepository: undefined,
    },
    "Provenance needs",
  ],
  [
    "a command that installs a tarball",
    { pages: [dated, { path: "docs/start.md", text: "npm install ./drizzle-queue-*.tgz" }] },
    "docs/start.md installs a tarball",
  ],
  [
    "a page that says that the package is unpublished",
    { pages: [dated, { path: "README.md", text: "The package is not on npm yet." }] },
    "README.md installs a tarball",
  ],
])("refuses a release with %s", ([, change, problem]) => {
  expect(findProblems({ ...ready, ...change })).toEqual([expect.stringContaining(problem)]);
});
