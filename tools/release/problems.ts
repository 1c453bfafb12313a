import type { Page } from "../../test/docs/pages.js";
import { listMeasuredVersions } from "./measured-version.js";

/** What is about to be published, and from where. */
export interface Candidate {
  readonly tag: string;
  readonly manifest: { readonly version: string; readonly repository?: { readonly url?: string } };
  /** The Markdown pages in the package. */
  readonly pages: readonly Page[];
  /** `owner/name` of the repository whose workflow publishes. Undefined outside GitHub Actions. */
  readonly githubRepository: string | undefined;
}

/** Returns what must be corrected before publishing, each with its remedy. */
export const findProblems = (candidate: Candidate): readonly string[] =>
  [checkTag, checkRepository, checkChangelog, checkPages, checkReports].flatMap((check) =>
    check(candidate),
  );

function checkTag({ tag, manifest: { version } }: Candidate): readonly string[] {
  if (tag === `v${version}`) return [];
  return [`The tag is ${tag}, but package.json has version ${version}. Correct one of them.`];
}

const PLACEHOLDER = "OWNER/REPO";

/** npm rejects provenance whose repository differs from the one in package.json, even in case. */
function checkRepository({ manifest, githubRepository }: Candidate): readonly string[] {
  const url = manifest.repository?.url ?? "";
  const named = /^git\+https:\/\/github\.com\/(.+)\.git$/.exec(url)?.[1];
  if (named !== PLACEHOLDER && named !== undefined && named === (githubRepository ?? named))
    return [];
  const expected = `git+https://github.com/${githubRepository ?? PLACEHOLDER}.git`;
  return [
    `Provenance needs this repository in package.json. Run: npm pkg set repository.type=git repository.url=${expected}`,
  ];
}

function checkChangelog({ manifest: { version }, pages }: Candidate): readonly string[] {
  const changelog = pages.find(({ path }) => path === "CHANGELOG.md")?.text ?? "";
  const newest = /^## (.*)$/m.exec(changelog)?.[1] ?? "";
  if (/^(\S+) \(\d{4}-\d\d-\d\d\)$/.exec(newest)?.[1] === version) return [];
  return [`The first section of CHANGELOG.md is "${newest}". Name it "${version} (YYYY-MM-DD)".`];
}

function checkPages({ pages }: Candidate): readonly string[] {
  return pages
    .filter(({ text }) => /not on npm yet|drizzle-queue-\*\.tgz|Commit the tarball/.test(text))
    .map(({ path }) => `${path} installs a tarball. Make it install the package from npm.`);
}

/** How many runs each report has. The one-hour run is exempt, and names only its commit. */
const RUNS_BY_REPORT: Readonly<Record<string, number>> = {
  "tools/bench/performance.md": 1,
  // The production profile, sick workers, throughput and T1.
  "tools/crash/crash-report.md": 4,
  // The mutation score.
  "docs/contributing/proof.md": 1,
};

const withoutPatch = (version: string): string => version.split(".", 2).join(".");

function checkReports({ manifest: { version }, pages }: Candidate): readonly string[] {
  const remedy = `Measure it again on ${version}.`;
  return Object.entries(RUNS_BY_REPORT).flatMap(([report, runs]) => {
    const measured = listMeasuredVersions(pages.find(({ path }) => path === report)?.text ?? "");
    const other = measured.find((each) => withoutPatch(each) !== withoutPatch(version));
    if (other !== undefined) return `${report} has a run of ${other}. ${remedy}`;
    return measured.length < runs ? `${report} has a run without a version. ${remedy}` : [];
  });
}
