import type { Finding } from "../admin/report/finding.js";
import { shellWord } from "../admin/shell-word.js";
import { type FailureFacts, failureFacts } from "../queries/operate/failure-facts.js";
import type { Examined } from "./check.js";

/** A finding needs this many failed jobs of one name in a day. Fewer may be chance. */
const FEWEST_FAILED = 5;

/** Checks whether half or more of the latest jobs of a name have failed. */
export async function checkFailures({ executor, tables }: Examined): Promise<readonly Finding[]> {
  return (await failureFacts(tables)(executor, FEWEST_FAILED))
    .filter(({ failed, done }) => failed >= FEWEST_FAILED && failed >= done)
    .map(failures);
}

function failures({ queue, name, failed, done, missing, error, alike }: FailureFacts): Finding {
  const filter = `--name ${shellWord(name)} --queue ${shellWord(queue)}`;
  const which = alike > 1 ? `The commonest error, ${alike} times` : "The latest error";
  const why = error === null ? "" : ` ${which}: ${error}`;
  // If done jobs are deleted at once, only failed jobs are left to count.
  const isShareKnown = missing < failed + done;
  const share = isShareKnown
    ? `${failed} of the latest ${failed + done} jobs`
    : `${failed} jobs of the last day, of an unknown number since done ones are not kept,`;
  return {
    level: isShareKnown ? "warning" : "hint",
    check: "failures",
    fact: `Failed: ${share} "${name}" in queue "${queue}".${why}`,
    remedy: `See drizzle-queue jobs --status failed ${filter}. Once the cause is gone: drizzle-queue requeue --status failed ${filter}`,
  };
}
