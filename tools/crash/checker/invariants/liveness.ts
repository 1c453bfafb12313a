import type { Ledger } from "../../ledger/read-ledger.js";
import type { AttemptStart, JobHistory } from "../history.js";
import { type InvariantResult, startInvariantCheck } from "../verdict.js";

type Histories = ReadonlyMap<number, JobHistory>;

/** Invariant I12: after the last fault, all jobs finish and no session is leaked. */
export function checkQueueDrained({ facts, final }: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "I12",
    "after the faults end, all jobs finish and no session remains",
  );
  check.record(facts.drainedAtMs === null && "the queue did not drain in time");
  for (const { jobId, kind, ending, audit } of histories.values()) {
    check.record(
      ending === "open" && `${kind} job ${jobId} is ${JSON.stringify(audit.at(-1)?.new)}`,
    );
  }
  for (const session of final.sessions) check.record(`leaked session: ${session}`);
  return check.verdict();
}

/** Invariant L1: every live worker resumes polling after connection faults. */
export function checkWorkersStillPoll({ facts }: Ledger): InvariantResult {
  const check = startInvariantCheck("L1", "every running worker still polls at the end");
  for (const { slot, silentMs } of facts.rollCall) {
    check.record(
      silentMs > MAX_SILENCE_MS && `${slot} has not polled for ${Math.round(silentMs)} ms`,
    );
  }
  return check.verdict();
}

/** Workers poll once a second. */
const MAX_SILENCE_MS = 5_000;

/**
 * Time allowed for a shutdown: the grace period, the stop deadline, and slack for a busy machine.
 */
const MAX_SHUTDOWN_MS = 1_000 + 2_000 + 2_500;

/** Invariant I13: a process exits only because of the harness or a poison job. */
export function checkProcessExits({ fleet, attempts, facts }: Ledger): InvariantResult {
  const check = startInvariantCheck(
    "I13",
    "no process exits unexpectedly, and graceful shutdowns exit with code 0 in time",
  );
  const poisoned = new Set(
    attempts
      .filter((entry): entry is AttemptStart => entry.what === "start" && entry.kind === "poison")
      .map(({ who }) => who),
  );
  // SIGTERM kills a process that has not installed its signal handler yet.
  const ready = new Set(attempts.flatMap(({ what, who }) => (what === "ready" ? [who] : [])));
  const blocked = longestBlocks(attempts);
  for (const exit of fleet) {
    if (exit.what !== "exit") continue;
    const isExplained = isKilled(exit, poisoned) || wasStoppedDuringStartup(exit, ready);
    const isWrong = !isExplained && (!isCleanExit(exit) || isSlowShutdown(exit, facts, blocked));
    check.record(isWrong && `${exit.who} ${describe(exit)}`);
  }
  return check.verdict();
}

type Exit = Extract<Ledger["fleet"][number], { what: "exit" }>;

const describe = ({ code, signal, because, tookMs }: Exit): string =>
  `exited with ${code ?? signal}, cause ${because}, after ${tookMs?.toFixed(0)} ms`;

const isKilled = ({ signal, because, who }: Exit, poisoned: ReadonlySet<string>): boolean =>
  signal === "SIGKILL" && (because === "kill" || poisoned.has(who));

const wasStoppedDuringStartup = (
  { signal, because, who }: Exit,
  ready: ReadonlySet<string>,
): boolean => signal === "SIGTERM" && because !== null && !ready.has(who);

const isCleanExit = ({ code, because }: Exit): boolean =>
  (because === "term" || because === "finished") && code === 0;

/**
 * The longest event loop block of each process, in milliseconds. A block delays signal handlers.
 */
function longestBlocks(attempts: Ledger["attempts"]): ReadonlyMap<string, number> {
  const longest = new Map<string, number>();
  for (const entry of attempts) {
    if (entry.what !== "event") continue;
    const { blockedMs = 0 } = entry.event as { readonly blockedMs?: number };
    longest.set(entry.who, Math.max(longest.get(entry.who) ?? 0, blockedMs));
  }
  return longest;
}

/** Whether a shutdown took too long, allowing for SIGSTOP pauses and a blocked event loop. */
function isSlowShutdown(
  { who, because, tookMs, atMs }: Exit,
  { struck }: Ledger["facts"],
  blocked: ReadonlyMap<string, number>,
): boolean {
  if (because !== "term" || tookMs === null) return false;
  if (tookMs <= MAX_SHUTDOWN_MS + (blocked.get(who) ?? 0)) return false;
  return !struck.some(
    ({ action, struckAtMs }) =>
      action.kind === "pause" &&
      who.startsWith(`${action.slot}.`) &&
      struckAtMs <= atMs &&
      struckAtMs + action.ms >= atMs - tookMs,
  );
}
