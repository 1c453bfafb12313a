import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Ledger } from "../../ledger/read-ledger.js";
import { PAYLOAD_MARKER } from "../../programs/process-setup.js";
import type { JobHistory } from "../history.js";
import { type InvariantResult, startInvariantCheck } from "../verdict.js";

type Histories = ReadonlyMap<number, JobHistory>;
type Check = ReturnType<typeof startInvariantCheck>;

/**
 * SQLSTATEs that the injected faults explain: terminated sessions, lock and statement timeouts,
 * deadlocks between app transactions, and client disconnects.
 */
const EXPECTED_SQLSTATES = new Set([
  "00000",
  "57P01",
  "57P02",
  "57P03",
  "57014",
  "25P03",
  "25P02",
  "40P01",
  "40001",
  "55P03",
  "08006",
  "08P01",
  "53300",
  "25006",
  "57P05",
  "58000",
]);

/** The error that the commit guard raises on purpose to abort a stale attempt's transaction. */
const GUARD_ERROR_PATTERN = /"drizzle_queue: (lease lost|cancelled|already processed( [\d,]+)?)"$/;

/** Only unblocking may violate this index, and the worker must repeat it silently (ADR 0020). */
const HEAD_INDEX = "queue_jobs_ordering_head_unique";
const UNBLOCK_STATEMENT_PATTERN = /STATEMENT: {2}\/\* drizzle-queue:(search|unblock)_heads/;

const SERVER_ERROR_PATTERN =
  /^\S+ \S+ \S+ (\[\d+\]) .* ([0-9A-Z]{5}) (?:ERROR|FATAL|PANIC): {2}(.*)$/;
const IGNORED_ENQUEUE_PATTERN =
  /^drizzle-queue: enqueue\.ignored \S+ #(\d+) .* this (cancelled|failed) job /;

/** Invariant I14: the logs contain only expected errors, and no payloads. */
export function checkLogs(ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "I14",
    "logs contain only errors that the faults explain, and no payloads",
  );
  for (const name of readdirSync(ledger.folder)) {
    if (!/^(output-.*|server|attempts-.*)\.(log|jsonl)$/.test(name)) continue;
    const text = readFileSync(join(ledger.folder, name), "utf8");
    check.record(text.includes(PAYLOAD_MARKER) && `${name} contains a payload`);
    if (name === "server.log") checkServerErrors(check, text.split("\n"));
    if (!name.startsWith("output-")) continue;
    const lines = text.split("\n").filter((line) => !isTrueWarning(line, histories));
    const output = lines.join("\n");
    check.record(output !== "" && `${name} is not empty: ${output.slice(0, 500)}`);
  }
  checkEvents(check, ledger);
  return check.verdict();
}

/** A producer warns if its duplicate meets a job that has been cancelled or has failed. */
function isTrueWarning(line: string, histories: Histories): boolean {
  const found = IGNORED_ENQUEUE_PATTERN.exec(line);
  if (found === null) return false;
  const [, jobId, status] = found;
  return histories.get(Number(jobId))?.audit.some((row) => row.new?.status === status) ?? false;
}

function checkEvents(check: Check, ledger: Ledger): void {
  for (const entry of ledger.attempts) {
    if (entry.what !== "event") continue;
    const text = JSON.stringify(entry);
    check.record(text.includes(PAYLOAD_MARKER) && "an event contains a payload");
    if (text.includes(HEAD_INDEX))
      check.record(`${entry.who} reported a violation of ${HEAD_INDEX}`);
  }
}

function checkServerErrors(check: Check, lines: readonly string[]): void {
  for (const [index, line] of lines.entries()) {
    const found = SERVER_ERROR_PATTERN.exec(line);
    if (found === null) continue;
    const [, pid = "", state = "", message = ""] = found;
    const isExpected =
      EXPECTED_SQLSTATES.has(state) ||
      GUARD_ERROR_PATTERN.test(message) ||
      (message.includes(`unique constraint "${HEAD_INDEX}"`) &&
        wasUnblocking(pid, lines.slice(index)));
    check.record(!isExpected && `unexpected server error ${state}: ${message}`);
  }
}

/** The server logs a failed statement after its error. */
function wasUnblocking(pid: string, lines: readonly string[]): boolean {
  const statement = lines.find((line) => line.includes(pid) && line.includes(" STATEMENT: "));
  return UNBLOCK_STATEMENT_PATTERN.test(statement ?? "");
}
