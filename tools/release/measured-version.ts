/** The sentence with which a report records what it measured, and which `release:check` reads. */
import { execFileSync } from "node:child_process";
import manifest from "../../package.json" with { type: "json" };

const git = (...args: string[]): string => execFileSync("git", args, { encoding: "utf8" }).trim();

/** @param release A frozen release that was measured instead of the source. */
export function describeMeasuredSource(release?: string): string {
  if (release !== undefined) return `Measured on drizzle-queue ${release}`;
  const isChanged = git("status", "--porcelain", "--", "src", "tools/*.ts") !== "";
  const commit = `${git("rev-parse", "--short", "HEAD")}${isChanged ? " with changes" : ""}`;
  return `Measured on drizzle-queue ${manifest.version} (${commit})`;
}

export const listMeasuredVersions = (report: string): readonly string[] =>
  report.match(/(?<=Measured on drizzle-queue )\d+\.\d+\.\d+/g) ?? [];
