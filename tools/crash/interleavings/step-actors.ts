import type { Executor } from "../../../src/db/executor.js";
import { type Answers, LOCKED } from "../../../src/db/gathering.js";
import { tableNames } from "../../../src/db/table-names.js";
import type { Settlement } from "../../../src/engine/settle/sql.js";
import { settleJobs } from "../../../src/engine/settle/sql.js";
import { sendMessage } from "../../../src/features/messages/sql.js";
import { endWaits } from "../../../src/features/steps/end-waits-sql.js";
import { loadSteps } from "../../../src/features/steps/load-sql.js";
import { type NewStep, writeStep, writeSteps } from "../../../src/features/steps/sql.js";
import { deliverMessages, wakeParents } from "../../../src/features/steps/wake-sql.js";
import type { Attempt } from "../../../src/row/fence.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import {
  attemptOf,
  claims,
  executorOf,
  expires,
  type Hold,
  type Session,
  type Step,
} from "./actor.js";
import { idle } from "./scenario.js";

const tables = tableNames();
const settle = settleJobs(tables, FEATURE_SQL);

/** One job that takes steps, in the hands of an actor. */
export interface StepHold extends Hold {
  /** How many of its waits are open, as far as the actor knows. */
  open: number;
  /** Whether one of them has heard the message. */
  hasHeard: boolean;
}

/** The message that all wait for, and its key. */
const ANSWER = { kind: "message", position: null, message: "answer", key: "1" } as const;

/** The same job, as one that takes steps. */
export const withSteps = (hold: Hold): StepHold =>
  Object.assign(hold, { open: 0, hasHeard: false });

/** Several statements as one step: nothing comes between them. */
export const atOnce =
  (...steps: readonly Step[]): Step =>
  async () => {
    for (const step of steps) await step();
  };

const begins =
  ({ client }: Session): Step =>
  () =>
    client.query("begin");

/** Commits what the session has open. */
export const commits =
  ({ client }: Session): Step =>
  () =>
    client.query("commit");

/**
 * Sends a shared statement for one job. If the job's row is locked, a worker tries again after pauses. An actor waits
 * for the lock instead, which the walk can see.
 */
async function answerTo<Answer>(
  session: Session,
  hold: Hold,
  send: (executor: Executor, attempt: Attempt) => Promise<Answers<Answer>>,
): Promise<Answer> {
  for (;;) {
    const [answer] = await send(executorOf(session), attemptOf(hold));
    if (answer !== LOCKED) return answer as Answer;
    await session.client.query("select from queue_jobs where id = $1 for no key update", [
      hold.jobId,
    ]);
  }
}

const stepsOf = (session: Session, hold: Hold) =>
  answerTo(session, hold, (executor, attempt) => loadSteps(executor, tables, [{ attempt }]));

/** Writes a step of the job, in a transaction that stays open. */
const writes =
  (session: Session, hold: StepHold, step: NewStep): Step =>
  async () => {
    await session.client.query("begin");
    const written = await answerTo(session, hold, (executor, attempt) =>
      writeSteps(executor, tables, [{ attempt, step }]),
    );
    if (written !== undefined && step.position === null) hold.open += 1;
  };

/** Looks whether what the job waits for has come. */
export const looks =
  (session: Session, hold: StepHold): Step =>
  async () => {
    const found = await answerTo(session, hold, (executor, attempt) =>
      endWaits(executor, tables, [{ attempt, position: 1 }], false),
    );
    const ended = found?.ended;
    if (ended === undefined) return;
    hold.open -= ended.length;
    hold.hasHeard ||= ended.some(({ value }) => value !== undefined);
  };

const settlesSo = (session: Session, hold: Hold, settlement: Settlement): Promise<unknown> => {
  const item = { ...attemptOf(hold), settlement, recordsIdempotencyKey: false };
  return settle(executorOf(session), [item]);
};

/** Ends a run: the job is done, unless it still waits. */
export const endsRun =
  (session: Session, hold: StepHold): Step =>
  () =>
    settlesSo(session, hold, hold.open > 0 ? { way: "wait", dueInMs: 0 } : { way: "complete" });

/** Begins to wait for the message, unless an earlier wait has heard it. */
export const registers =
  (
    session: Session,
    hold: StepHold,
    { name = "answer", dueInMs = null }: { name?: string; dueInMs?: number | null } = {},
  ): Step =>
  async () => {
    if (!hold.hasHeard) await writes(session, hold, { ...ANSWER, name, dueInMs })();
  };

/** Waits for the message: what comes after the wait is committed finds it, and what came before is looked for then. */
export const waitSteps = (session: Session, hold: StepHold, name = "answer"): Step[] => [
  registers(session, hold, { name }),
  commits(session),
  looks(session, hold),
  endsRun(session, hold),
];

/** Claims a job, reads its steps, and looks at what it waits for. */
export const goesOn =
  (session: Session, hold: StepHold): Step =>
  async () => {
    await claims(session, hold, ["leaf"])();
    if (hold.version > 0) await readsSteps(session, hold);
  };

async function readsSteps(session: Session, hold: StepHold): Promise<void> {
  const { waits = [], ended = [] } = (await stepsOf(session, hold)) ?? {};
  hold.open = waits.filter(({ state }) => state === "open").length;
  hold.hasHeard = ended.some(({ kind, value }) => kind === "message" && value !== undefined);
  if (hold.open > 0) await looks(session, hold)();
}

/** Sends the message in a transaction of this level; then a worker delivers what is there. */
export const sendSteps = (session: Session, isolationLevel: string): Step[] => [
  async () => {
    await session.client.query(`begin isolation level ${isolationLevel}`);
    await executorOf(session).run(
      sendMessage(tables, { message: "answer", messageKey: "1", messageValue: '"yes"' }),
    );
  },
  commits(session),
  delivers(session),
];

/**
 * Wakes jobs until none is left out since somebody has locked its row. A worker tries again after a pause; here
 * the session waits for that lock, so that the walk sees who waits.
 */
async function wakesAll(session: Session, wakeOnce: () => Promise<boolean>): Promise<void> {
  while (!(await wakeOnce()))
    await session.client.query("select from public.queue_jobs order by id for no key update");
}

/** Wakes whoever waits for a message that was sent. */
export const delivers =
  (session: Session): Step =>
  () =>
    wakesAll(
      session,
      async () => !(await deliverMessages(executorOf(session), tables, 0)).hasLeftOut,
    );

/** A worker that has a child in hand, ends it, and wakes its parent after that is committed. */
export function childSteps(session: Session, parent: Hold): Step[] {
  const hold = withSteps(idle());
  return [
    atOnce(goesOn(session, hold), begins(session), endsRun(session, hold)),
    commits(session),
    wakesParentOf(session, parent),
  ];
}

/** Wakes a job if all are over that its step waits for. */
export const wakesParentOf =
  (session: Session, { jobId }: Hold): Step =>
  async () => {
    const { rows } = await session.client.query<{ id: string }>(
      "select id from public.queue_steps where job_id = $1 and kind = 'jobs'",
      [jobId],
    );
    const steps = rows.map(({ id }) => Number(id));
    await wakesAll(
      session,
      async () => (await wakeParents(executorOf(session), tables, steps)).length === 0,
    );
  };

/** Enqueues so many children of a step, in the transaction that writes it. */
export const hasChildren =
  (session: Session, hold: StepHold, count: number): Step =>
  async () => {
    await writes(session, hold, { kind: "jobs", name: "leaf", position: null })();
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

/** Writes in a step and records that, in one transaction; not at all where that is recorded. */
export function effectSteps(session: Session, hold: StepHold): Step[] {
  let isOver = false;
  return [
    async () => {
      const steps = await stepsOf(session, hold);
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
      const written = await writeStep(executorOf(session), tables, {
        attempt: attemptOf(hold),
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
 * Records a step in one statement with that of another job, which the session has just claimed. The record stays
 * uncommitted for a while, as that of a slow statement.
 */
export function sharedSteps(session: Session, hold: Hold): Step[] {
  const step: NewStep = { kind: "step", name: "shared", position: 1 };
  const other = idle();
  const claimsOther = async (): Promise<void> => {
    await session.client.query(
      `insert into public.queue_jobs (queue, name, payload) values ('default', 'effect', '{"no": 2}')`,
    );
    await claims(session, other, ["effect"])();
  };
  const writesBoth = (): Promise<unknown> =>
    writeSteps(
      executorOf(session),
      tables,
      [other, hold].map((each) => ({ attempt: attemptOf(each), step })),
    );
  return [claimsOther, atOnce(begins(session), writesBoth), commits(session)];
}

/** The lease runs out, and another worker goes on with the job. */
export const takesOver = (session: Session, hold: StepHold): Step =>
  atOnce(expires(session), goesOn(session, hold));

/** Whoever comes last does what is left of a job with steps, as a fleet does. */
export async function finishes(session: Session, hold: Hold): Promise<void> {
  const held = withSteps({ ...hold });
  await readsSteps(session, held);
  await endsRun(session, held)();
  const { rows } = await session.client.query<{ id: string }>(
    "select step.job_id as id from public.queue_jobs as job join public.queue_steps as step on step.id = job.parent_id where job.id = $1",
    [hold.jobId],
  );
  for (const { id } of rows) await wakesParentOf(session, { ...hold, jobId: Number(id) })();
}
