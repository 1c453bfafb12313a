import type { Ledger } from "../../ledger/read-ledger.js";
import { PLACES } from "../../plan/orders.js";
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
    `of the jobs of one limit key at most ${PLACES} have a valid lease at one time${old.size > 0 ? ", those that 0.2.0 holds aside" : ""}`,
  );
  const keyOf = ({ old, new: now }: (typeof audit)[number]) => (now ?? old)?.limitKey ?? null;
  const limited = audit.filter((entry) => keyOf(entry) !== null);
  for (const [key, entries] of groupBy(limited, keyOf)) {
    const leases = new Map<number, number>();
    for (const entry of entries) {
      const { jobId, new: now, statementMs } = entry;
      const isTaken = isClaim(entry);
      const counts = isTaken ? !old.has(entry.who) : leases.has(jobId);
      if (counts && now?.status === "running") leases.set(jobId, now.leaseMs ?? 0);
      else leases.delete(jobId);
      if (!isTaken || !counts) continue;
      const running = [...leases].filter(([, leaseMs]) => leaseMs > statementMs);
      const ids = running.map(([id]) => id).join(", ");
      inquiry.look(
        running.length > PLACES && `jobs ${ids} of ${key} ran at once when ${jobId} was taken`,
      );
    }
  }
  return inquiry.verdict();
}
