/** The sentence with which a report records what it measured, and which `release:check` reads. */
import { execFileSync } from "node:child_process";
import manifest from "../../package.json" with { type: "json" };

const git = (...args: string[]): string => execFileSync("git", args, { encoding: "utf8" }).trim();

/** Returns the current commit hash, and notes uncommitted changes. */
export function describeGitRevision(): string {
  const isChanged = git("status", "--porcelain", "--", "src", "tools/*.ts") !== "";
  return `${git("rev-parse", "--short", "HEAD")}${isChanged ? " with changes" : ""}`;
}

export const describeMeasuredSource = (): string =>
  `Measured on drizzle-queue ${manifest.version} at commit ${describeGitRevision()}`;

export const listMeasuredVersions = (report: string): readonly string[] =>
  report.match(/(?<=Measured on drizzle-queue )\d+\.\d+\.\d+/g) ?? [];
