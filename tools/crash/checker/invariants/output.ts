import type { OutputEntry } from "../../ledger/entries.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import { wordsOf } from "../../plan/numbers.js";
import { groupBy, isClaim, type JobHistory } from "../history.js";
import { inquire, type Verdict } from "../verdict.js";

type Histories = ReadonlyMap<number, JobHistory>;

/** O1: a reader ends with the words of the recorded tries, and with no others. */
export function outputIsWhatCounted({ output, steps }: Ledger, histories: Histories): Verdict {
  const inquiry = inquire(
    "O1",
    "the output of a done job is that of its recorded tries, once and in order",
  );
  const rows = groupBy(output, ({ jobId }) => jobId);
  const marks = new Map(steps.map(({ jobId, name, value }) => [`${jobId} ${name}`, String(value)]));
  for (const { jobId, kind, ending } of histories.values()) {
    if (kind !== "streaming" || (ending !== "done" && ending !== "removed")) continue;
    const said = (name: string) => wordsOf(name, marks.get(`${jobId} ${name}`) ?? "");
    const chunks = chunksOf(rows.get(jobId) ?? []);
    // The words of "left" and "right" may mix in any way.
    const isRight = ([name, other]: readonly [string, string]): boolean =>
      chunks.filter((chunk) => !chunk.startsWith(other)).join() ===
      ["begin", ...said("first"), "middle", ...said(name), "end"].join();
    inquiry.look(
      !(isRight(["left", "right"]) && isRight(["right", "left"])) &&
        `job ${jobId} has the output ${chunks.join(", ")}`,
    );
  }
  return inquiry.verdict();
}

/** Does what a reader does with the rows of a job. */
function chunksOf(rows: readonly OutputEntry[]): readonly string[] {
  const chunks: string[] = [];
  for (const { from, chunks: more } of rows)
    if (from !== null) chunks.splice(from, Infinity, ...(more ?? []));
  return chunks;
}

/** O2: output and log are fenced as all else that a worker writes of an attempt. */
export function outputIsTheHoldersOwn({ output }: Ledger, histories: Histories): Verdict {
  const inquiry = inquire(
    "O2",
    "output and log are appended only by the job's latest attempt, and no chunk after the job is done",
  );
  for (const { jobId, version, who, from, jobVersion, status } of output) {
    const claims = histories.get(jobId)?.audit.filter(isClaim);
    const holder = claims?.find((claim) => claim.new?.version === jobVersion)?.who;
    const what = `${who} appended to job ${jobId} at version ${version}`;
    inquiry.look(
      ((version !== jobVersion || who !== holder) &&
        `${what}, when ${holder} had it at version ${jobVersion}`) ||
        (from !== null && status === "done" && `${what}, when it was done`),
    );
  }
  return inquiry.verdict();
}
