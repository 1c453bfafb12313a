import { expect, test } from "vitest";
import { type Candidate, findProblems } from "../../tools/release/problems.js";

const changelog = (heading: string) => ({
  path: "CHANGELOG.md",
  text: `# Changelog\n\n## ${heading}\n\n## 1.2.2 (2030-01-01)\n`,
});
const dated = changelog("1.2.3 (2030-01-02)");
const report = (path: string, ...versions: string[]) => ({
  path,
  text: versions.map((version) => `Measured on drizzle-queue ${version} (abc).`).join("\n"),
});
const [BENCH, CRASH, PROOF] = [
  "tools/bench/performance.md",
  "tools/crash/crash-report.md",
  "docs/contributing/proof.md",
];
const reports = [
  report(BENCH, "1.2.0"),
  report(CRASH, "1.2.3", "1.2.3", "1.2.1", "1.2.3"),
  report(PROOF, "1.2.3"),
];
const ready: Candidate = {
  tag: "v1.2.3",
  manifest: { version: "1.2.3", repository: { url: "git+https://github.com/owner/repo.git" } },
  pages: [dated, ...reports],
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
  ["benchmarks of another minor", { pages: [report(BENCH, "1.20.3")] }, "has a run of 1.20.3"],
  ["a mutation score of another major", { pages: [report(PROOF, "0.2.3")] }, "has a run of 0.2.3"],
  [
    "one old crash test",
    { pages: [report(CRASH, "1.2.3", "1.2.3", "1.2.3", "1.1.0")] },
    "has a run of 1.1.0",
  ],
  ["a crash test without a version", { pages: [report(CRASH, "1.2.3")] }, "without a version"],
])("refuses a release with %s", ([, change, problem]) => {
  // The first page with a path counts.
  const pages = [...(change.pages ?? []), ...ready.pages];
  expect(findProblems({ ...ready, ...change, pages })).toEqual([expect.stringContaining(problem)]);
});

test.for([
  ["0.10.0", 0],
  ["0.1.0", 3],
  ["0.9.0", 3],
] as const)("0.10.0 with reports of %s has %i problems", ([measured, count]) => {
  const runs = Array.from({ length: 4 }, () => measured);
  const problems = findProblems({
    ...ready,
    tag: "v0.10.0",
    manifest: { ...ready.manifest, version: "0.10.0" },
    pages: [changelog("0.10.0 (2030-01-02)"), ...reports.map(({ path }) => report(path, ...runs))],
  });
  expect(problems).toHaveLength(count);
});
