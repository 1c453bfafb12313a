import { sql } from "drizzle-orm";
import type { Random } from "../../tools/crash/plan/random.js";
import { type App, QUEUES } from "./app.js";

export type ListedJob = {
  readonly id: number;
  readonly name: string;
  readonly status: string;
  readonly payload: { readonly ref: string; readonly product?: string; readonly version?: number };
  readonly isChild: boolean;
};

const PARENT_JOB_NAMES = ["order", "transfer", "fanOut", "import"];
const isFailedOrCancelled = ({ status }: ListedJob) =>
  status === "failed" || status === "cancelled";
export const isUnfinished = ({ status }: ListedJob) => status === "queued" || status === "running";

export function createJobPicker({ db }: App, random: Random) {
  // Order by ref, since child job ids vary between runs. Follow-ups have no ref and are excluded.
  const list = async (): Promise<ListedJob[]> =>
    (
      await db.execute<ListedJob>(sql`
        select id::int, name, status, payload, parent_id is not null as "isChild" from queue_jobs
        where payload ->> 'ref' is not null order by payload ->> 'ref' collate "C", id`)
    ).rows;

  /** Creates an action that applies to one randomly chosen matching job, if there is any. */
  const onRandomJob =
    (matches: (job: ListedJob) => boolean, act: (job: ListedJob) => Promise<unknown>) =>
    async () => {
      const chance = random.next();
      const jobs = (await list()).filter(matches);
      const job = jobs[Math.floor(chance * jobs.length)];
      if (job === undefined) return "no such job";
      return `${job.name} ${job.id}: ${JSON.stringify(await act(job))}`;
    };

  return { list, onRandomJob };
}

/**
 * Simulates an operator's admin actions. Each action updates the ledger first, because workers may
 * react immediately.
 */
export function createOperator(app: App, random: Random) {
  const { db, queue, admin, ledger } = app;
  const { list, onRandomJob } = createJobPicker(app, random);

  const expectRequeue = (id: number): void => {
    ledger.requeued.add(id);
    ledger.restarting.add(id);
  };

  const requeue = async ({ id, payload: { ref, product = "", version } }: ListedJob) => {
    expectRequeue(id);
    ledger.requeuedIndividually.add(ref);
    const answer = await admin.requeue(db, id);
    ledger.check(
      "only a job with a successor is outdated",
      answer !== "outdated" || version !== ledger.versions.get(product),
      `job ${id} has the latest version of ${product}`,
    );
    return answer;
  };

  const requeueFromStart = async ({ id, payload: { ref } }: ListedJob) => {
    const children = (await list()).filter(
      (job) => isFailedOrCancelled(job) && /^\/[^/]+$/.test(job.payload.ref.replace(ref, "")),
    );
    const [root = ref] = ref.split("/");
    ledger.restartCounts.set(root, (ledger.restartCounts.get(root) ?? 0) + 1);
    expectRequeue(id);
    const answer = await admin.requeue(db, id, { fromStart: true });
    if (answer !== "requeued") return answer;
    ledger.approved.delete(ref);
    for (const child of children) ledger.replaced.add(child.id);
    return answer;
  };

  const requeueAll = (status: "failed" | "cancelled") => async () => {
    const ids = await admin.listJobIds(db, { status });
    for (const id of ids) expectRequeue(id);
    const compensated =
      queue.jobs.book.compensatedBy === undefined
        ? []
        : await admin.listJobIds(db, { status: "failed", name: "book" });
    const results = await admin.requeueMany(db, ids);
    for (const { id, answer } of results)
      ledger.check(
        "a bulk requeue skips compensated jobs",
        answer !== "requeued" || !compensated.includes(id),
        `job ${id} was requeued after its follow-up`,
      );
    return JSON.stringify(results);
  };

  const recordCancelOrSkip = (act: (id: number) => Promise<unknown>) => (job: ListedJob) => {
    ledger.cancelledOrSkipped.add(job.id);
    ledger.postponed.delete(job.id);
    return act(job.id);
  };
  /** Cancels by tags if they match only this job, otherwise by id. */
  const cancelInTransaction = (job: ListedJob) =>
    recordCancelOrSkip((id) =>
      db.transaction(async (tx) => {
        const tags = { ref: job.payload.ref };
        const found = await admin.listJobIds(tx, { tags });
        const isOnlyMatch = !job.isChild && found.join() === `${id}`;
        return isOnlyMatch ? admin.cancelMany(tx, { tags, name: job.name }) : admin.cancel(tx, id);
      }),
    )(job);

  const runNow = (id: number) => {
    ledger.postponed.delete(id);
    ledger.runEarly.add(id);
    return admin.runNow(db, id);
  };

  const approve = async (ref: string) => {
    await db.transaction((tx) => queue.send(tx, "approved", ref, {}, { allTenants: true }));
    ledger.approved.add(ref);
    return "sent";
  };

  const resume = async () => {
    ledger.paused.clear();
    const paused = await admin.listPausedQueues(db);
    for (const { queue: name } of paused) await db.transaction((tx) => admin.resumeQueue(tx, name));
    return `${paused.length} queues`;
  };

  const actions = {
    "requeue a job": onRandomJob((job) => isFailedOrCancelled(job) && !job.isChild, requeue),
    "requeue a child": onRandomJob((job) => isFailedOrCancelled(job) && job.isChild, requeue),
    "requeue from the start": onRandomJob(
      (job) => isFailedOrCancelled(job) && PARENT_JOB_NAMES.includes(job.name),
      requeueFromStart,
    ),
    "requeue all failed": requeueAll("failed"),
    "requeue all cancelled": requeueAll("cancelled"),
    cancel: onRandomJob(
      (job) => isUnfinished(job) || (job.name === "deposit" && job.status === "failed"),
      recordCancelOrSkip((id) => admin.cancel(db, id)),
    ),
    "cancel in a transaction": onRandomJob(isUnfinished, cancelInTransaction),
    "cancel a child in a transaction": onRandomJob(
      (job) => isUnfinished(job) && job.isChild,
      cancelInTransaction,
    ),
    skip: onRandomJob(
      (job) => job.name === "deposit" && job.status === "failed",
      recordCancelOrSkip((id) => admin.skip(db, id)),
    ),
    "run now": onRandomJob(isUnfinished, ({ id }) => runNow(id)),
    approve: onRandomJob(
      (job) => job.name === "order",
      ({ payload }) => approve(payload.ref),
    ),
    pause: async () => {
      const name = random.pick([...QUEUES, "payments"]);
      await admin.pauseQueue(db, name);
      return name;
    },
    resume,
  } satisfies Record<string, () => Promise<string>>;

  return { actions, runNow, approve, resume, expectRequeue };
}

export type Operator = ReturnType<typeof createOperator>;

export type ActionName = keyof Operator["actions"];
