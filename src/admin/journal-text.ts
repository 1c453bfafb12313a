import type { PgExecutor } from "../drizzle/executor.js";
import { isQueueError } from "../errors.js";
import type { Admin } from "./admin.js";
import type { JournalFilter } from "./list-journal.js";
import { utcText } from "./time-texts.js";

/** Says what the journal knows of a job whose row is gone. Undefined if it knows nothing, or if this role may not read the journal. */
export async function journalText(
  admin: Pick<Admin, "listJournal">,
  db: PgExecutor,
  job: number | Pick<JournalFilter, "name" | "idempotencyKey">,
): Promise<string | undefined> {
  const filter = typeof job === "number" ? { id: job } : job;
  const page = await admin.listJournal(db, filter).catch((error: unknown) => {
    if (!isQueueError(error, "TABLES_MISSING")) throw error;
  });
  const entry = page?.entries[0];
  if (entry === undefined) return undefined;
  const { id, name, outcome, finishedAt, attempts, worker } = entry;
  const used = attempts === 1 ? "1 attempt" : `${attempts} attempts`;
  const where = worker === null ? "" : `, on worker ${worker}`;
  return `Job ${id} ("${name}") has moved to the journal: ${outcome} at ${utcText(finishedAt)}, after ${used}${where}.`;
}
