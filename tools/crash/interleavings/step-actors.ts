import type { Executor } from "../../../src/db/executor.js";
import { type BatchResults, ROW_LOCKED } from "../../../src/db/statements/batcher.js";
import { tableNames } from "../../../src/db/table-names.js";
import type { Settlement } from "../../../src/engine/settle/sql.js";
import { createOutcomeWriter } from "../../../src/engine/settle/sql.js";
import { sendMessage } from "../../../src/features/messages/sql.js";
import { finishReadyWaits } from "../../../src/features/steps/sql/end-waits.js";
import { loadSteps } from "../../../src/features/steps/sql/load.js";
import { deliverMessages, wakeParents } from "../../../src/features/steps/sql/wake.js";
import { type NewStep, writeStep, writeSteps } from "../../../src/features/steps/sql/write.js";
import type { Attempt } from "../../../src/row/fence.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import {
  type ActorLease,
  claimStep,
  createExecutor,
  expireLeasesStep,
  type Session,
  type Step,
  toAttempt,
} from "./actor.js";
import { emptyLease } from "./scenario.js";

const tables = tableNames();
const settle = createOutcomeWriter(tables, FEATURE_SQL);

/** An actor's lease on a job with durable steps. */
export interface DurableJobLease extends ActorLease {
  /** Number of pending waits, as far as the actor knows. */
  open: number;
  /** Whether one of the job's waits has received the message. */
  hasMessage: boolean;
}

/** The message wait used by all scenarios. */
const MESSAGE_WAIT = { kind: "message", position: null, message: "answer", key: "1" } as const;

/** Adds wait tracking to a lease, in place. */
export const withSteps = (hold: ActorLease): DurableJobLease =>
  Object.assign(hold, { open: 0, hasMessage: false });

/** Combines several statements into one step of the interleaving. */
export const combineSteps =
  (...steps: readonly Step[]): Step =>
  async () => {
    for (const step of steps) await step();
  };

const beginStep =
  ({ client }: Session): Step =>
  () =>
    client.query("begin");

/** Commits the session's open transaction. */
export const commits =
  ({ client }: Session): Step =>
  () =>
    client.query("commit");

/**
 * Sends a batched step statement for one job. If the job's row is locked, a real worker sleeps and
 * retries. An actor waits for the lock instead, so the runner can see that it is blocked.
 */
async function sendWhenUnlocked<Answer>(
  session: Session,
  hold: ActorLease,
  send: (executor: Executor, attempt: Attempt) => Promise<BatchResults<Answer>>,
): Promise<Answer> {
  for (;;) {
    const [answer] = await send(createExecutor(session), toAttempt(hold));
    if (answer !== ROW_LOCKED) return answer as Answer;
    await session.client.query("select from queue_jobs where id = $1 for no key update", [
      hold.jobId,
    ]);
  }
}

const fetchSteps = (session: Session, hold: ActorLease) =>
  sendWhenUnlocked(session, hold, (executor, attempt) =>
    loadSteps(executor, tables, [{ attempt }]),
  );

/** Writes a step of the job, in a transaction that stays open. */
const recordStep =
  (session: Session, hold: DurableJobLease, step: NewStep): Step =>
  async () => {
    await session.client.query("begin");
    const written = await sendWhenUnlocked(session, hold, (executor, attempt) =>
      writeSteps(executor, tables, [{ attempt, step }]),
    );
    if (written !== undefined && step.position === null) hold.open += 1;
  };

/** Checks whether any of the job's waits can be resolved. */
export const looks =
  (session: Session, hold: DurableJobLease): Step =>
  async () => {
    const found = await sendWhenUnlocked(session, hold, (executor, attempt) =>
      finishReadyWaits(executor, tables, [{ attempt, position: 1 }], false),
    );
    const ended = found?.ended;
    if (ended === undefined) return;
    hold.open -= ended.length;
    hold.hasMessage ||= ended.some(({ value }) => value !== undefined);
  };

const settleWith = (
  session: Session,
  hold: ActorLease,
  settlement: Settlement,
): Promise<unknown> => {
  const item = { ...toAttempt(hold), settlement, recordsIdempotencyKey: false };
  return settle(createExecutor(session), [item]);
};

/** Completes the job, or suspends it if a wait is pending. */
export const endRunStep =
  (session: Session, hold: DurableJobLease): Step =>
  () =>
    settleWith(session, hold, hold.open > 0 ? { kind: "wait", dueInMs: 0 } : { kind: "complete" });

/** Registers a wait for the message, unless an earlier wait has received it. */
export const registerWaitStep =
  (
    session: Session,
    hold: DurableJobLease,
    { name = "answer", dueInMs = null }: { name?: string; dueInMs?: number | null } = {},
  ): Step =>
  async () => {
    if (!hold.hasMessage) await recordStep(session, hold, { ...MESSAGE_WAIT, name, dueInMs })();
  };

/** Commits the wait before checking for its message, to avoid a lost wake-up. */
export const waitSteps = (session: Session, hold: DurableJobLease, name = "answer"): Step[] => [
  registerWaitStep(session, hold, { name }),
  commits(session),
  looks(session, hold),
  endRunStep(session, hold),
];

/** Claims a job, loads its steps and checks its pending waits. */
export const resumeJobStep =
  (session: Session, hold: DurableJobLease): Step =>
  async () => {
    await claimStep(session, hold, ["leaf"])();
    if (hold.version > 0) await refreshWaits(session, hold);
  };

async function refreshWaits(session: Session, hold: DurableJobLease): Promise<void> {
  const { waits = [], ended = [] } = (await fetchSteps(session, hold)) ?? {};
  hold.open = waits.filter(({ state }) => state === "open").length;
  hold.hasMessage = ended.some(({ kind, value }) => kind === "message" && value !== undefined);
  if (hold.open > 0) await looks(session, hold)();
}

/** Sends the message at this isolation level, then delivers it as a worker would. */
export const sendSteps = (session: Session, isolationLevel: string): Step[] => [
  async () => {
    await session.client.query(`begin isolation level ${isolationLevel}`);
    await createExecutor(session).run(
      sendMessage(tables, { message: "answer", messageKey: "1", messageValue: '"yes"' }),
    );
  },
  commits(session),
  deliverMessagesStep(session),
];

/**
 * Repeats `wakeOnce` until it skips no locked row. A real worker sleeps and retries. The session
 * waits for the lock instead, so the runner can see that it is blocked.
 */
async function wakeAll(session: Session, wakeOnce: () => Promise<boolean>): Promise<void> {
  while (!(await wakeOnce()))
    await session.client.query("select from public.queue_jobs order by id for no key update");
}

/** Wakes the jobs whose messages have been sent. */
export const deliverMessagesStep =
  (session: Session): Step =>
  () =>
    wakeAll(
      session,
      async () => !(await deliverMessages(createExecutor(session), tables, 0)).hasLockedJobs,
    );

/** Claims and completes a child job, commits, and then wakes its parent. */
export function childSteps(session: Session, parent: ActorLease): Step[] {
  const hold = withSteps(emptyLease());
  return [
    combineSteps(resumeJobStep(session, hold), beginStep(session), endRunStep(session, hold)),
    commits(session),
    wakesParentOf(session, parent),
  ];
}

/** Wakes the parent job if all its children have finished. */
export const wakesParentOf =
  (session: Session, { jobId }: ActorLease): Step =>
  async () => {
    const { rows } = await session.client.query<{ id: string }>(
      "select id from public.queue_steps where job_id = $1 and kind = 'jobs'",
      [jobId],
    );
    const steps = rows.map(({ id }) => Number(id));
    await wakeAll(
      session,
      async () => (await wakeParents(createExecutor(session), tables, steps)).length === 0,
    );
  };

/** Records a step and enqueues its `count` children in one transaction. */
export const enqueueChildrenStep =
  (session: Session, hold: DurableJobLease, count: number): Step =>
  async () => {
    await recordStep(session, hold, { kind: "jobs", name: "leaf", position: null })();
    await session.client.query(
      `with child as (
         insert into public.queue_jobs (queue, name, payload, available_at, parent_id)
         select 'default', 'leaf', '{"no": 2}', job.available_at, step.id
         from public.queue_steps as step join public.queue_jobs as job on job.id = step.job_id, generate_series(1, $2)
         where step.job_id = $1 returning id
       )
       update public.queue_steps set children = (
         select jsonb_build_object('name', 'leaf', 'count', count(*), 'ids', array_agg(id)::text) from child)
       where job_id = $1`,
      [hold.jobId, count],
    );
    await session.client.query("commit");
  };

/** Simulates `step.commit()`: writes and step record share a transaction. Skips a recorded step. */
export function effectSteps(session: Session, hold: DurableJobLease): Step[] {
  let isOver = false;
  return [
    async () => {
      const steps = await fetchSteps(session, hold);
      isOver = steps === undefined || steps.ended.length > 0;
      if (isOver) return;
      await session.client.query("begin");
      await session.client.query(
        "insert into ledger.step_effects (job_id, name, version, who) values ($1, 'write', $2, $3)",
        [hold.jobId, hold.version, session.who],
      );
    },
    async () => {
      if (isOver) return;
      const step: NewStep = { kind: "step", name: "write", position: 1 };
      const written = await writeStep(createExecutor(session), tables, {
        attempt: toAttempt(hold),
        step,
      });
      isOver = written === undefined;
      if (isOver) await session.client.query("rollback");
    },
    async () => {
      if (!isOver) await session.client.query("commit");
    },
  ];
}

/**
 * Records steps of two jobs in one batched statement. The commit is a separate step, to simulate a
 * slow statement.
 */
export function batchedWriteSteps(session: Session, hold: ActorLease): Step[] {
  const step: NewStep = { kind: "step", name: "shared", position: 1 };
  const other = emptyLease();
  const claimsOther = async (): Promise<void> => {
    await session.client.query(
      `insert into public.queue_jobs (queue, name, payload) values ('default', 'effect', '{"no": 2}')`,
    );
    await claimStep(session, other, ["effect"])();
  };
  const writesBoth = (): Promise<unknown> =>
    writeSteps(
      createExecutor(session),
      tables,
      [other, hold].map((each) => ({ attempt: toAttempt(each), step })),
    );
  return [claimsOther, combineSteps(beginStep(session), writesBoth), commits(session)];
}

/** The lease expires, and another worker resumes the job. */
export const takeOverStep = (session: Session, hold: DurableJobLease): Step =>
  combineSteps(expireLeasesStep(session), resumeJobStep(session, hold));

/** Runs the rest of a job with steps during cleanup, and wakes its parent. */
export async function finishDurableJob(session: Session, hold: ActorLease): Promise<void> {
  const held = withSteps({ ...hold });
  await refreshWaits(session, held);
  await endRunStep(session, held)();
  const { rows } = await session.client.query<{ id: string }>(
    "select step.job_id as id from public.queue_jobs as job join public.queue_steps as step on step.id = job.parent_id where job.id = $1",
    [hold.jobId],
  );
  for (const { id } of rows) await wakesParentOf(session, { ...hold, jobId: Number(id) })();
}
