/** Operator actions that change or remove jobs: reschedule, update, delete and erase. */
import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import type { Random } from "../../tools/crash/plan/random.js";
import { type App, LONG_DELAY_MS, requestContext } from "./app.js";
import { createJobPicker, isUnfinished, type ListedJob } from "./operator.js";

/** The next enqueue sets the due time of these jobs again. */
const DEBOUNCED_JOB_NAMES = ["index", "answer"];
const KEYED_JOB_NAMES = ["keyedCharge", "export"];
const TABLES = ["jobs", "steps", "journal", "processed_keys", "output", "messages"];

/** Also adds the first tenant to erase, if the app has tenants. */
export async function createChanges(
  app: App,
  random: Random,
): Promise<Record<string, () => Promise<string>>> {
  const { db, queue, admin, ledger } = app;
  const { onRandomJob } = createJobPicker(app, random);

  /**
   * A job is unstarted again after a requeue, and after `runNow` has ended its snooze. A parent can
   * requeue its children without the ledger knowing.
   */
  const countsAsStarted = (id: number, isChild: boolean): boolean =>
    ledger.started.has(id) &&
    !ledger.requeued.has(id) &&
    !(ledger.snoozed.has(id) && ledger.runEarly.has(id)) &&
    !isChild;

  const reschedule = (delay: number) =>
    onRandomJob(
      (job) => isUnfinished(job) && !DEBOUNCED_JOB_NAMES.includes(job.name),
      async ({ id, isChild }) => {
        const hasStarted = countsAsStarted(id, isChild);
        if (delay === 0) ledger.postponed.delete(id);
        const answer = await admin.reschedule(db, id, { delay: { milliseconds: delay } });
        if (answer !== "rescheduled") return answer;
        ledger.check("only a job that has not started is rescheduled", !hasStarted, `job ${id}`);
        if (delay > 0) ledger.postponed.add(id);
        return answer;
      },
    );

  let revision = 0;
  const update = onRandomJob(
    (job) =>
      isUnfinished(job) && ["order", "charge", "keyedCharge", "book", "sync"].includes(job.name),
    async ({ id, isChild, payload }) => {
      const hasStarted = countsAsStarted(id, isChild);
      const before = ledger.revisions.get(id) ?? [0];
      ledger.revisions.set(id, [...before, ++revision]);
      const changes = { payload: { ...payload, revision }, priority: id % 10 };
      const answer = await admin.updateJob(db, id, changes);
      ledger.revisions.set(id, answer === "updated" ? [revision] : before);
      if (answer === "updated")
        ledger.check("only a job that has not started is updated", !hasStarted, `job ${id}`);
      return answer;
    },
  );

  /** Repeats the enqueue of a deleted job, and rolls it back. */
  const checkDeletedKey = async ({ id, name, status, payload }: ListedJob): Promise<void> => {
    const { ref } = payload;
    const context =
      name === "export" ? { ref, tenant: ref.replace(/-.*/, "") } : requestContext(ref);
    const options = app.hasContext ? { context } : {};
    const rollback = new Error("rollback");
    await db
      .transaction(async (tx) => {
        const job = await queue.enqueue(tx, name as "keyedCharge", payload, options);
        // The key of a failed or cancelled job ends with its retention, which may be immediate.
        ledger.check(
          "a deleted job's key reports its outcome",
          job.created ? status !== "done" : job.status === status,
          `job ${id} was ${status}, but its key gave ${JSON.stringify(job)}`,
        );
        throw rollback;
      })
      .catch((error: unknown) => {
        if (error !== rollback) throw error;
      });
  };

  const deleteJob = async (job: ListedJob) => {
    const { id, name, status } = job;
    // Deleting a failed job unblocks its ordering key.
    if (name === "deposit" && status === "failed") ledger.cancelledOrSkipped.add(id);
    const answer = await admin.deleteJob(db, id);
    if (answer !== "deleted") return answer;
    ledger.deleted.add(id);
    const { rows } = await db.execute(sql`
      select from queue_jobs where id = ${id} union all select from queue_steps where job_id = ${id}`);
    ledger.check("deleted data is gone", rows.length === 0, `job ${id}`);
    if (KEYED_JOB_NAMES.includes(name)) await checkDeletedKey(job);
    return answer;
  };

  /** Adds a tenant with three exports: one finishes, one fails and one sleeps. */
  const signUp = async (tenant: string): Promise<void> => {
    ledger.failingRefs.add(`${tenant}-1`);
    for (const part of [0, 1, 2]) {
      const ref = `${tenant}-${part}`;
      const options = { context: { ref, tenant } };
      const { id } = await queue.enqueueNow(db, "export", { ref, sleeps: part === 2 }, options);
      ledger.enqueued.push({ id, name: "export", ref });
    }
  };

  const erase = async (tenant: string): Promise<void> => {
    const own = ledger.enqueued.filter(({ ref }) => ref.startsWith(`${tenant}-`));
    let isComplete = false;
    for (let calls = 0; !isComplete && calls < 500; calls++) {
      if (calls > 0) await sleep(20);
      ({ isComplete } = await admin.eraseTenant(db, tenant));
    }
    ledger.check("deleted data is gone", isComplete, `erasing ${tenant} never completes`);
    for (const { id } of own) ledger.erased.add(id);
    const selects = TABLES.map(
      (table) =>
        `select '${table}' as found from queue_${table} as item where item::text like '%${tenant}-%'`,
    );
    const { rows } = await db.execute(sql.raw(selects.join(" union all ")));
    ledger.check("deleted data is gone", rows.length === 0, `${tenant} in ${JSON.stringify(rows)}`);
  };

  let tenantCount = 1;
  if (app.hasContext) await signUp("guest1");
  /** The last tenant stays, so the final check shows whether erasing another took its jobs. */
  const replaceTenant = async (): Promise<string> => {
    await signUp(`guest${++tenantCount}`);
    await erase(`guest${tenantCount - 1}`);
    return `guest${tenantCount - 1}`;
  };

  return {
    update,
    postpone: reschedule(LONG_DELAY_MS),
    "reschedule to now": reschedule(0),
    delete: onRandomJob((job) => !job.isChild && !isUnfinished(job), deleteJob),
    "delete a job with a key": onRandomJob(
      (job) => KEYED_JOB_NAMES.includes(job.name) && !job.isChild && !isUnfinished(job),
      deleteJob,
    ),
    ...(app.hasContext && { erase: replaceTenant }),
  };
}
