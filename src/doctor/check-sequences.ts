import { type Finding, listText } from "../admin/report/finding.js";
import { findSequencesBehind } from "../queries/server/sequences.js";
import type { Examined } from "./check.js";

/** Reports the sequences that are behind, with one statement that mends them all. */
export async function checkSequences({ executor, tables }: Examined): Promise<readonly Finding[]> {
  const { behind, mend, unreadable } = await findSequencesBehind(executor, tables);
  const findings: Finding[] = [];
  if (behind.length > 0) {
    const each = behind.map(
      ({ name, next, highest }) => `${name} goes on at ${next}, and ${highest} is in use`,
    );
    findings.push({
      level: "error",
      check: "sequences",
      fact: `Ids are given out again, as after a switch to a logical replica: ${each.join("; ")}. Enqueues error, and jobs wait until that is mended.`,
      remedy: `As the owner of the tables, run: ${mend}`,
    });
  }
  if (unreadable.length > 0)
    findings.push({
      level: "hint",
      check: "sequences",
      fact: `This role may not read ${listText(unreadable)}, so it cannot tell whether they are behind.`,
      remedy: "After a restore or a switch-over, run doctor as the owner of the tables.",
    });
  return findings;
}
