import { sql } from "drizzle-orm";
import type { JobReasonCode } from "drizzle-queue/admin";
import type { Retention } from "drizzle-queue/worker";
import { type App, buildTags } from "./app.js";
import type { EnqueuedJob } from "./ledger.js";
import { formatJobs, runnableJobs, type UnfinishedJob } from "./unfinished-jobs.js";

/** The reason codes that `explainJob` may return for each kind of wait. */
const EXPECTED_REASONS: Partial<Record<UnfinishedJob["waitsFor"], readonly JobReasonCode[]>> = {
  "a resume": ["paused"],
  "a long delay": ["scheduled", "waits"],
  "a message": ["waits"],
  "other jobs": ["blocked", "waits"],
};

/** The number of times each effect was committed, keyed by `<ref>: <effect>`. */
type Effects = ReadonlyMap<string, number>;

/** Checks the invariants that apply when the queue is idle and when a scenario has finished. */
export function createChecker({ db, queue, admin, ledger }: App, retention: Retention) {
  /** The digest job that was pending when the queue was last idle. */
  let digestId: number | undefined;

  const readEffects = async (): Promise<Effects> => {
    const { rows } = await db.execute<{ effect: string; times: number }>(
      sql`select ref || ': ' || what as effect, count(*)::int as times from effects group by 1`,
    );
    return new Map(rows.map(({ effect, times }) => [effect, times]));
  };

  const checkEffects = (effects: Effects): void => {
    for (const [effect, times] of effects) {
      const [root = ""] = effect.split(/[/:]/);
      const allowed = 1 + (ledger.restartCounts.get(root) ?? 0);
      ledger.check("an effect happens at most once", times <= allowed, `${times} times ${effect}`);
    }
    for (const { name, ref } of ledger.enqueued) {
      const child = `${ref}/charge`;
      const wasRerunByOperator =
        ledger.restartCounts.has(ref) || ledger.requeuedIndividually.has(child);
      if (name !== "order" || wasRerunByOperator || !effects.has(`${child}: done`)) continue;
      ledger.check(
        "a handled child stays failed",
        !effects.has(`${ref}: invoice`),
        `${ref} was charged and got an invoice`,
      );
      ledger.check(
        "outcomes are reported correctly",
        !effects.has(`${ref}: child deleted`) || retention.failed !== undefined,
        `${ref} heard that its child was deleted`,
      );
    }
  };

  const checkOutdated = (effects: Effects): void => {
    for (const [ref, { id, byId, effects: before }] of ledger.outdated) {
      const now = [...effects.keys()].filter((effect) => effect.startsWith(`${ref}: `)).length;
      const isByOperator = ledger.requeued.has(id) || ledger.cancelledOrSkipped.has(byId);
      ledger.check("an outdated job commits nothing", now === before || isByOperator, ref);
    }
  };

  const checkWaits = (unfinished: readonly UnfinishedJob[]): void => {
    const work = runnableJobs(unfinished);
    ledger.check("no work is left behind", work.length === 0, formatJobs(work));
    let stuck = unfinished.filter(({ waitsFor }) => waitsFor === "other jobs");
    for (const _ of unfinished)
      stuck = stuck.filter(({ ids }) => stuck.some(({ job }) => ids.includes(job.id)));
    ledger.check("no jobs wait in a cycle", stuck.length === 0, formatJobs(stuck));
    const unexplained = unfinished.filter(
      ({ waitsFor, reasons }) =>
        EXPECTED_REASONS[waitsFor]?.some((code) =>
          reasons.some(({ reason }) => reason === code),
        ) === false,
    );
    ledger.check(
      "wait reasons are reported correctly",
      unexplained.length === 0,
      formatJobs(unexplained),
    );
  };

  const checkKeys = (unfinished: readonly UnfinishedJob[]): void => {
    const blockingJobs = [...ledger.blockingJobs.values()].filter(
      (id) => !ledger.cancelledOrSkipped.has(id),
    );
    const behind = unfinished.filter(
      ({ job, waitsFor }) =>
        blockingJobs.includes(job.id) && job.isBlocked && waitsFor === "other jobs",
    );
    ledger.check(
      "a failed job keeps blocking its ordering key",
      behind.length === 0,
      formatJobs(behind),
    );
    // Concurrent failures may enqueue two digests, but a failure in a later round must be debounced
    // into the pending digest.
    const digests = unfinished.filter(({ job }) => job.name === "digest").map(({ job }) => job.id);
    ledger.check(
      "follow-ups are debounced",
      !digests.includes(digestId ?? 0) || digests.at(-1) === digestId,
      `digest ${digests.at(-1)} came while digest ${digestId} waited`,
    );
    digestId = digests.at(-1);
  };

  const checkTags = (unfinished: readonly UnfinishedJob[]): Promise<void> =>
    db.transaction(
      async (tx) => {
        const { rows } = await tx.execute<{ id: number; name: "order"; payload: object }>(
          sql`select id::int, name, payload from queue_jobs order by id desc`,
        );
        const stored = rows.filter(({ name }) => queue.jobs[name].tags !== undefined);
        const expected = stored.map(({ id, payload }) => `${id} ${buildTags(payload).ref}`).join();
        const jobs = await admin.findJobs(tx, { tags: { app: "model" } }, { limit: 1_000 });
        const found = jobs.map(({ id, tags }) => `${id} ${tags["ref"]}`).join();
        ledger.check("tags find their jobs", found === expected, `${found}, not ${expected}`);
        const idle = unfinished.filter(({ job }) =>
          jobs.some(({ id, waitsFor }) => id === job.id && waitsFor === "worker"),
        );
        ledger.check(
          "wait reasons are reported correctly",
          idle.length <= runnableJobs(unfinished).length,
          formatJobs(idle),
        );
      },
      { isolationLevel: "repeatable read" },
    );

  const checkFollowUps = (effects: Effects): void => {
    for (const [id, { name, count }] of ledger.failures) {
      if (name !== "charge") continue;
      const alerts = [...effects.keys()].filter((effect) => effect.endsWith(`: alert of ${id}`));
      ledger.check(
        "a failure has one follow-up",
        alerts.length === count,
        `job ${id} failed ${count} times, and has ${alerts.length} alerts`,
      );
    }
  };

  const isOutcomeKept = (name: string, isDone: boolean): boolean => {
    const own = queue.jobs[name as "order"].retention;
    if (own !== undefined) return own[isDone ? "done" : "failed"] === "keep";
    return isDone
      ? retention.done !== 0 || name === "keyedCharge" || name === "refresh"
      : retention.failed === undefined || retention.done === "journal";
  };

  const checkOutcome = async ({ id, name, ref }: EnqueuedJob, effects: Effects): Promise<void> => {
    const isDone = effects.has(`${ref}: done`);
    const isFailedOrCancelled =
      ledger.failures.has(id) || ledger.cancelledOrSkipped.has(id) || ledger.outdated.has(ref);
    ledger.check("no job is lost", isDone || isFailedOrCancelled, `${name} ${id}`);
    const reported = await queue
      .waitForJob(db, { id, name: name as "order" }, { timeout: { seconds: 20 }, allTenants: true })
      .then(
        (end) => end?.status ?? "a time-out",
        (error: Error & { code?: string }) => error.code ?? error.message,
      );
    const isKnown = !ledger.deleted.has(id) && isOutcomeKept(name, isDone);
    const allowed = [
      ...(isDone ? ["done"] : ["failed", "cancelled"]),
      ...(isKnown ? [] : ["JOB_DELETED"]),
    ];
    ledger.check(
      "outcomes are reported correctly",
      allowed.includes(reported),
      `waitForJob said ${reported} of ${name} ${id}, not ${allowed.join(" or ")}`,
    );
  };

  return {
    async checkWhenIdle(unfinished: readonly UnfinishedJob[]): Promise<void> {
      checkEffects(await readEffects());
      checkWaits(unfinished);
      checkKeys(unfinished);
      await checkTags(unfinished);
      for (const { queue: name } of await admin.listPausedQueues(db)) ledger.paused.add(name);
    },

    /** Call once all jobs have finished. */
    async checkWhenFinished(): Promise<void> {
      const effects = await readEffects();
      checkFollowUps(effects);
      checkOutdated(effects);
      // A debounced job has the ref of its latest enqueue.
      const jobs = new Map(ledger.enqueued.map((job) => [job.id, job]));
      for (const id of ledger.erased) jobs.delete(id);
      await Promise.all([...jobs.values()].map((job) => checkOutcome(job, effects)));
    },
  };
}
