/** Simulates repeated clicks on an app's "Sync now" and "Regenerate" buttons. */
import { sql } from "drizzle-orm";
import { type App, rowsOf, withRequestContext } from "./app.js";

interface RefGenerator {
  readonly next: () => { readonly ref: string; readonly turn: number };
}

/** Generates a click's payload. Some of these jobs fail until the scenario clears its failures. */
function generatePayload({ ledger }: App, { next }: RefGenerator, product: string) {
  const { ref, turn: version } = next();
  if (version % 5 === 0) ledger.failingRefs.add(ref);
  return { ref, product, version };
}

/** A double click on "Sync now". With `restarts`, the user has just pressed "Stop". */
export async function refresh(app: App, generator: RefGenerator, restarts: boolean): Promise<void> {
  const { db, queue, admin, ledger } = app;
  const last = restarts ? ledger.enqueued.findLast(({ name }) => name === "refresh") : undefined;
  if (last !== undefined) {
    ledger.cancelledOrSkipped.add(last.id);
    ledger.postponed.delete(last.id);
    ledger.note(`stop refresh ${last.id}: ${await admin.cancel(db, last.id)}`);
  }
  const click = async () => {
    const payload = generatePayload(app, generator, "stock");
    const job = await withRequestContext(payload.ref, () =>
      db.transaction((tx) => queue.enqueue(tx, "refresh", payload)),
    );
    ledger.note(`refresh ${payload.ref}: ${JSON.stringify(job)}`);
    ledger.check(
      "an idempotency key is reserved until its job finishes",
      job.id !== last?.id,
      `the cancelled job ${job.id} has kept its key`,
    );
    const isOpen = job.status === "queued" || job.status === "running";
    ledger.check(
      "an idempotency key is reserved until its job finishes",
      isOpen,
      `job ${job.id} has ended`,
    );
    if (job.created) ledger.enqueued.push({ id: job.id, name: "refresh", ref: payload.ref });
    return { ...payload, ...job };
  };
  const clicks = await Promise.all([click(), click()]);
  for (const { created, product, version } of clicks.toSorted((a, b) => a.id - b.id))
    if (created) ledger.versions.set(product, version);
}

/**
 * Simulates a click on "Regenerate", and records how many effects the superseded job has committed.
 */
export async function regenerate(app: App, generator: RefGenerator): Promise<void> {
  const { db, queue, ledger } = app;
  const payload = generatePayload(app, generator, "chat");
  const older = ledger.enqueued.findLast(({ name }) => name === "answer");
  const { id } = await withRequestContext(payload.ref, () =>
    db.transaction((tx) => queue.enqueue(tx, "answer", payload)),
  );
  ledger.note(`regenerate ${payload.ref}: job ${id}`);
  ledger.versions.set(payload.product, payload.version);
  ledger.enqueued.push({ id, name: "answer", ref: payload.ref });
  if (older === undefined || older.id === id) return;
  const rows = rowsOf(await db.execute(sql`select ref from effects where ref = ${older.ref}`));
  ledger.outdated.set(older.ref, { id: older.id, byId: id, effects: rows.length });
}
