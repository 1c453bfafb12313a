import type { AuditEntry } from "../../ledger/entries.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import { PLACES } from "../../plan/rates.js";
import { groupBy, isClaim, oldProcesses } from "../history.js";
import { inquire, type Verdict } from "../verdict.js";

/**
 * K1: of one limit key only so many jobs run at once, whatever their workers die of.
 *
 * Workers of 0.2.0 do not see the key of a converted row, so the jobs that they hold do not count.
 */
export function placesAreKept(ledger: Ledger): Verdict {
  const { audit } = ledger;
  const old = oldProcesses(ledger);
  const inquiry = inquire(
    "K1",
    `of the jobs of one limit key at most ${PLACES}, or as many as an app has set, have a valid lease at one time${old.size > 0 ? ", those that 0.2.0 holds aside" : ""}`,
  );
  const changed = new Map(
    ledger.ratedClaims.map(({ jobId, version, limit }) => [`${jobId} ${version}`, limit?.running]),
  );
  const keyOf = ({ old, new: now }: AuditEntry) => (now ?? old)?.limitKey ?? null;
  const limited = audit.filter((entry) => keyOf(entry) !== null);
  const heldByOld = new Set(
    limited.filter((entry) => isClaim(entry) && old.has(entry.who)).map(attemptOf),
  );
  const counts = (entry: AuditEntry): boolean =>
    entry.new?.status === "running" && !heldByOld.has(attemptOf(entry));
  for (const [key, entries] of groupBy(limited, keyOf)) {
    const leases = new Map<number, number>();
    for (const entry of entries) {
      const { jobId, new: now, statementMs } = entry;
      if (counts(entry)) leases.set(jobId, now?.leaseMs ?? 0);
      else leases.delete(jobId);
      if (!isStart(entry)) continue;
      const places = changed.get(attemptOf(entry)) ?? PLACES;
      const running = [...leases].filter(([, leaseMs]) => leaseMs > statementMs);
      const ids = running.map(([id]) => id).join(", ");
      inquiry.look(
        running.length > places && `jobs ${ids} of ${key} ran at once when ${jobId} was taken`,
      );
    }
  }
  return inquiry.verdict();
}

/** A claim that only ends a lost job starts nothing. */
const isStart = (entry: AuditEntry): boolean => isClaim(entry) && entry.new?.status === "running";

const attemptOf = ({ jobId, new: now }: AuditEntry): string => `${jobId} ${now?.version}`;
