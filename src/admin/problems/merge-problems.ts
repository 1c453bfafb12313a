/** Merges what `listProblems` finds into other reports, so that each incident is shown once. */
import { type Finding, problemKey } from "../../admin-shared/finding.js";
import { type Report, type StuckWorkIssue, toFindings } from "../report/stuck-work.js";
import type { Diagnosis } from "./diagnosis.js";

const RANKS = { error: 0, warning: 1, hint: 2 } as const;
export const bySeverity = (a: Report | Finding, b: Report | Finding): number =>
  RANKS[a.level] - RANKS[b.level];

export function fromFinding({ fact, remedy, ...rest }: Finding): Report {
  return { ...rest, description: [fact], remedy: [remedy] };
}

/**
 * A report has more details than a problem, such as the error and a button, so it is the one shown.
 * It takes the problem's words only if they name a cause that it would otherwise guess.
 *
 * @returns The incidents, and the problems that were merged away, with their incident's remedy.
 */
export function mergeProblems(
  reports: readonly Report[],
  problems: readonly Diagnosis[],
): { readonly incidents: readonly StuckWorkIssue[]; readonly repeats: readonly Finding[] } {
  const incidents = reports.map((report) => ({ ...report, isProblem: false }));
  const repeats: Finding[] = [];
  for (const { kind, queue, jobName, schedule, hasOnlyErrors, hasCause, ...text } of problems) {
    // The route may have other thresholds than `doctor`, but none excuses a name that only fails.
    const level = hasOnlyErrors ? "warning" : "hint";
    const own = fromFinding({ level, check: hasOnlyErrors ? "failures" : "problems", ...text });
    const keys = [problemKey(kind, queue, jobName), problemKey(kind, queue ?? schedule)];
    if (kind === "failing" && hasCause) keys.push(problemKey("crashing", queue, jobName));
    const [same] = incidents
      // A pause explains why a job waits, but not why one hangs.
      .filter(({ check }) => !(hasCause && check === "paused_queues"))
      .filter(({ covers }) => keys.some((key) => covers?.includes(key)))
      .map((each) => Object.assign(each, { isProblem: true }));
    if (same === undefined) incidents.push({ ...own, isProblem: true });
    else {
      if (bySeverity(own, same) < 0) same.level = level;
      if (hasCause && same.check !== "workers" && same.check !== "payloads")
        Object.assign(same, { description: own.description, remedy: own.remedy });
      repeats.push(...toFindings({ ...own, remedy: same.remedy }));
    }
  }
  return { incidents, repeats };
}
