import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { buildJobHistories } from "../../tools/crash/checker/history.js";
import { checkLogs } from "../../tools/crash/checker/invariants/logs.js";
import type { Ledger } from "../../tools/crash/ledger/read-ledger.js";

const HEAD_INDEX = "queue_jobs_ordering_head_unique";

const serverLine = (pid: number, text: string) =>
  `2020-01-01 10:00:00.000 UTC [${pid}] drizzle-queue listen 23505 ${text}\n`;

/** Another backend's line comes between the error and its statement. */
const conflict = (statement: string, index = HEAD_INDEX) =>
  serverLine(1, `ERROR:  duplicate key value violates unique constraint "${index}"`) +
  serverLine(2, "STATEMENT:  /* drizzle-queue:search_heads */ with") +
  serverLine(1, `STATEMENT:  /* drizzle-queue:${statement} */ with`);

const warning = (jobId: number, status: string) =>
  `drizzle-queue: enqueue.ignored keyed #${jobId} advice="No job was added, because this ${status} job keeps its idempotency key."\n`;

function findViolations({ server = "", output = "", reporter = "" }) {
  const folder = mkdtempSync(join(tmpdir(), "log-checker-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  writeFileSync(join(folder, "server.log"), server);
  writeFileSync(join(folder, "output-p1.log"), output);
  const event = { type: "statement.errored", error: { message: HEAD_INDEX } };
  const ledger = {
    folder,
    audit: [
      { jobId: 1, new: { status: "cancelled" } },
      { jobId: 1, new: { status: "queued" } },
      { jobId: 2, new: { status: "queued" } },
    ],
    attempts: reporter ? [{ what: "event", who: reporter, event }] : [],
    fleet: [{ what: "spawn", who: "old", isOld: true }],
    effects: [],
    outside: [],
  } as unknown as Ledger;
  return checkLogs(ledger, buildJobHistories(ledger)).violations;
}

test.for([
  ["a conflict in the search for keys", { server: conflict("search_heads") }],
  ["a conflict in unblocking", { server: conflict("unblock_heads_by_rules") }],
  ["a warning about a job that was cancelled", { output: warning(1, "cancelled") }],
] as const)("the log checker accepts %s", ([, logs]) => {
  expect(findViolations(logs)).toEqual([]);
});

test.for([
  ["a conflict in an enqueue", { server: conflict("enqueue") }],
  ["a conflict on another index", { server: conflict("search_heads", "queue_jobs_pkey") }],
  ["a conflict that a worker reports", { reporter: "new" }],
  ["a conflict that the previous release reports", { reporter: "old" }],
  ["a warning about a job that was never cancelled", { output: warning(2, "cancelled") }],
  ["a warning with the wrong status", { output: warning(1, "failed") }],
  ["a warning about an unknown job", { output: warning(3, "cancelled") }],
  ["other output after a warning", { output: `${warning(1, "cancelled")}TypeError\n` }],
] as const)("the log checker rejects %s", ([, logs]) => {
  expect(findViolations(logs)).toHaveLength(1);
});
