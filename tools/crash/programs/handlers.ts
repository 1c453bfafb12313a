import { randomUUID } from "node:crypto";
import process from "node:process";
import { setTimeout as pauseFor } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { FailJob, SnoozeJob } from "drizzle-queue";
import { contestedMarkerSql, LINGER_MS } from "../fleet/stale-writes.js";
import { childJobNumber, followUpJobNumber } from "../plan/numbers.js";
import { THROTTLE_QUEUE_EVERY } from "../plan/rates.js";
import type { JobKind } from "../plan/workload.js";
import {
  type Attempt,
  buildEffect,
  type Context,
  getErrorCode,
  type HandlerDeps,
  logAttemptStart,
  type Payload,
  PlannedError,
  type Tx,
  writeEffect,
} from "./attempt.js";
import { batchHandler } from "./batch-handler.js";
import { runAfterRestart, runBeforeRestart } from "./durable-handler.js";
import { TRICKY_STRINGS } from "./jobs.js";
import { writeOutput } from "./streaming-handler.js";

/** Creates one handler per job kind. Each logs its start and outcome to the ledger. */
export function createHandlers(tools: HandlerDeps) {
  const withLogging = (act: (attempt: Attempt) => Promise<unknown>) => (context: unknown) =>
    runLoggedAttempt(tools, context as Context, act);
  const commitHandler = withLogging(async (attempt) =>
    attempt.commit((tx) => writeEffect(tx, attempt)),
  );
  const lastWriteHandler = (context: unknown) => commitLastWrite(tools, context as Context);
  const flakyHandler = withLogging(async (attempt) => {
    if (attempt.job.attempt <= attempt.payload.fails) throw new PlannedError("as planned");
    await attempt.commit((tx) => writeEffect(tx, attempt));
  });
  const externalEffectHandler = withLogging(
    async (attempt) => void (await recordExternalEffect(attempt)),
  );
  const hopeless = withLogging(async () => {
    throw new FailJob("never again");
  });
  return {
    effect: commitHandler,
    delayed: lastWriteHandler,
    long: commitHandler,
    unwanted: commitHandler,
    keyed: lastWriteHandler,
    blocking: withLogging(async (attempt) => {
      // Block only once: a job that always blocks for longer than its lease could never finish.
      if (attempt.version === 1) blockEventLoop(attempt.payload.workMs);
      await attempt.commit((tx) => writeEffect(tx, attempt));
    }),
    flaky: flakyHandler,
    ordered: flakyHandler,
    batched: batchHandler(tools),
    limited: flakyHandler,
    keyless: commitHandler,
    rated: commitHandler,
    upgrading: commitHandler,
    holding: withLogging(async (attempt) => {
      if ((await recordExternalEffect(attempt)) === 1) throw createThrottlingSnooze(attempt);
      await attempt.commit((tx) => writeEffect(tx, attempt));
    }),
    debounced: commitHandler,
    snoozing: withLogging(async (attempt) => {
      if ((await recordExternalEffect(attempt)) === 1)
        throw new SnoozeJob({ delay: { milliseconds: 300 } });
      await attempt.commit((tx) => writeEffect(tx, attempt));
    }),
    "slow-commit": withLogging(async (attempt) =>
      attempt.commit(async (tx) => {
        // No pause is as long as a lease, but together with the attempt's other work they are
        // longer.
        await pauseFor(attempt.payload.workMs);
        await writeEffect(tx, attempt);
        await pauseFor(attempt.payload.workMs);
        await tx.execute(sql`select 1`);
        await pauseFor(attempt.payload.workMs);
      }),
    ),
    contested: withLogging(async (attempt) => {
      await attempt.commit(async (tx) => {
        await provokeTakeover(attempt);
        attempt.log?.info("This line is late.");
        await outlastLease(tx, attempt);
        await writeEffect(tx, attempt);
      });
    }),
    "contested-settle": withLogging(async (attempt) => {
      await recordExternalEffect(attempt);
      await provokeTakeover(attempt);
    }),
    parent: withLogging(async (attempt) => attempt.commit((tx) => effectWithChild(tx, attempt))),
    nasty: withLogging(async (attempt) => {
      const { no, text } = attempt.payload;
      if (text !== TRICKY_STRINGS[no % TRICKY_STRINGS.length])
        tools.journal.write({ what: "mismatch", who: tools.who, no });
      await attempt.commit((tx) => writeEffect(tx, attempt));
    }),
    settle: withLogging(async (attempt) => {
      await recordExternalEffect(attempt);
      return { no: attempt.payload.no };
    }) as (context: unknown) => Promise<{ no: number }>,
    durable: withLogging(async (attempt) => {
      if (attempt.payload.round === undefined) return runBeforeRestart(attempt);
      await runAfterRestart(attempt);
      await attempt.commit((tx) => writeEffect(tx, attempt));
    }),
    streaming: withLogging(writeOutput),
    leaf: withLogging(async ({ job, version }) => {
      const dice = randomUUID();
      const data = {
        who: tools.who,
        jobId: job.id,
        round: 0,
        version,
        name: "result",
        value: dice,
      };
      tools.journal.write({ what: "known", ...data });
      return { jobId: job.id, dice };
    }) as (context: unknown) => Promise<{ jobId: number; dice: string }>,
    "broken-leaf": hopeless,
    "keyed-settle": externalEffectHandler,
    "ordered-settle": externalEffectHandler,
    echo(context: unknown) {
      const data = context as Context & { readonly payload: { readonly payload: Payload } };
      const { payload } = data.payload;
      const own = {
        ...payload,
        no: followUpJobNumber(payload.no),
        kind: "echo",
        workMs: 0,
      } as const;
      return commitHandler({ ...data, payload: own });
    },
    hopeless,
    late: withLogging(async ({ payload, signal }) => {
      if (payload.no % 4 === 1) throw new SnoozeJob({ delay: { milliseconds: 700 } });
      await pauseFor(3_600_000, undefined, { signal });
    }),
    hanging: withLogging(() => new Promise(() => undefined)),
    poison: withLogging(async () => {
      process.kill(process.pid, "SIGKILL");
      await new Promise(() => undefined);
    }),
  } as Record<Exclude<JobKind, "batched">, (context: unknown) => Promise<never>> & {
    readonly batched: ReturnType<typeof batchHandler>;
  };
}

async function runLoggedAttempt(
  tools: HandlerDeps,
  context: Context,
  act: (attempt: Attempt) => Promise<unknown>,
): Promise<unknown> {
  const { payload, job, signal } = context;
  const { kind, workMs } = payload;
  const version = tools.getLeaseVersion(job.id);
  const logEnd = logAttemptStart(tools, { payload, job, version });
  try {
    if (workMs > 0 && kind !== "blocking") await pauseFor(workMs, undefined, { signal });
    const returned = await act({ ...context, version, tools });
    logEnd("good");
    return returned;
  } catch (error) {
    logEnd(getErrorCode(error, signal));
    throw error;
  }
}

/** Takes its signal only afterwards, since `commit` would otherwise send the write by itself. */
async function commitLastWrite(tools: HandlerDeps, context: Context): Promise<void> {
  const { payload, job } = context;
  const attempt = { payload, job, version: tools.getLeaseVersion(job.id), tools };
  const logEnd = logAttemptStart(tools, attempt);
  try {
    await pauseFor(payload.workMs);
    await context.commit((tx) => buildEffect(tx, attempt));
    logEnd("good");
  } catch (error) {
    logEnd(getErrorCode(error, context.signal));
    throw error;
  }
}

/** A key's throttle outlasts its rate window, which would otherwise mask a broken throttle. */
const createThrottlingSnooze = ({ payload, tools }: Attempt): SnoozeJob =>
  payload.no % THROTTLE_QUEUE_EVERY === 0
    ? new SnoozeJob({ delay: { milliseconds: 200 }, throttle: "queue" })
    : new SnoozeJob({ delay: { milliseconds: tools.leaseMs * 0.8 }, throttle: "limitKey" });

/**
 * Signals the proxy to delay this worker's writes. A later attempt lingers so that the previous
 * worker's stale writes arrive while it runs.
 */
async function provokeTakeover({ payload, job, tools }: Attempt): Promise<void> {
  await tools.outside.query(contestedMarkerSql(payload.no));
  if (job.attempt > 1) await pauseFor(LINGER_MS);
}

/**
 * Keeps the transaction busy, to avoid the idle timeout, until the lease is renewed or the job is
 * reclaimed. Even-numbered jobs continue as soon as the lease expires, so that only the guard's
 * expiry check can reject the commit.
 */
async function outlastLease(tx: Tx, { job, version, payload }: Attempt): Promise<void> {
  const beyond = payload.no % 2 === 0 ? "0" : "3 seconds";
  const leaseEnd = async (): Promise<unknown> => {
    const result = await tx.execute(sql`
      select lease_until::text from public.queue_jobs
      where id = ${job.id} and lease_version = ${version} and lease_until + ${beyond}::interval > clock_timestamp()`);
    // postgres.js returns the rows themselves.
    return (Array.isArray(result) ? result : result.rows)[0]?.["lease_until"];
  };
  const first = await leaseEnd();
  if (first === undefined) return;
  while ((await leaseEnd()) === first) await pauseFor(50);
}

/** Blocks the event loop, like a long synchronous computation. */
function blockEventLoop(ms: number): void {
  const untilMs = performance.now() + ms;
  while (performance.now() < untilMs) Math.sqrt(untilMs);
}

async function effectWithChild(tx: Tx, attempt: Attempt): Promise<void> {
  await writeEffect(tx, attempt);
  const no = childJobNumber(attempt.payload.no);
  const child = { no, kind: "effect", workMs: 0, fails: 0, text: "child" };
  const { id } = await attempt.tools.queue.enqueue(tx, "effect", child);
  await tx.execute(
    sql`insert into ledger.orders (no, job_id, who) values (${no}, ${id}, ${attempt.tools.who})`,
  );
}

/** @returns The number of external effects recorded for the job, including this one. */
async function recordExternalEffect({ payload, job, version, tools }: Attempt): Promise<number> {
  const { rows } = await tools.outside.query<{ times: string }>(
    `with told as (insert into ledger.outside (no, job_id, attempt, version, who) values ($1, $2, $3, $4, $5))
     select count(*) + 1 as times from ledger.outside where job_id = $2`,
    [payload.no, job.id, job.attempt, version, tools.who],
  );
  return Number(rows[0]?.times);
}
