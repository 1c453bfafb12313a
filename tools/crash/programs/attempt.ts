import { eq, sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { bigint, integer, pgSchema, text } from "drizzle-orm/pg-core";
import type { HandlerJob, Step } from "drizzle-queue/worker";
import type pg from "pg";
import type { AttemptEntry } from "../ledger/entries.js";
import type { JsonLog } from "../ledger/json-log.js";
import { ACCOUNTS_PER_SIDE } from "../ledger/ledger-tables.js";
import type { JobKind } from "../plan/workload.js";
import type { CrashQueue } from "./jobs.js";
import { monotonicMs } from "./process-setup.js";

export interface HandlerDeps {
  readonly queue: CrashQueue;
  /** Autocommit connections that simulate an external system. */
  readonly outside: pg.Pool;
  readonly journal: JsonLog<AttemptEntry>;
  readonly who: string;
  readonly leaseMs: number;
  /** Returns the lease version of the job's attempt that has just started. */
  readonly getLeaseVersion: (jobId: number) => number;
}

export type Tx = Parameters<Parameters<NodePgDatabase["transaction"]>[0]>[0];

/** The payload of every test job. */
export interface Payload {
  readonly no: number;
  readonly kind: JobKind;
  readonly workMs: number;
  readonly fails: number;
  readonly text: string;
  /** Number of `step.restart()` calls so far. Absent before the first. */
  readonly round?: number | undefined;
}

/** The `step` API of a test job. */
export type CrashStep = Step<CrashQueue["jobs"], CrashQueue["messages"], Tx, Payload, string>;

/** The handler context of a test job. */
export interface Context {
  readonly payload: Payload;
  readonly job: HandlerJob;
  readonly signal: AbortSignal;
  readonly commit: (writeEffect: (tx: Tx) => PromiseLike<unknown>) => Promise<unknown>;
  readonly step: CrashStep;
  readonly progress: (progress: { readonly note: string }) => void;
  readonly output: { write(chunk: string): void };
  readonly log?: { info(message: string): void };
}

/** The fields that identify an attempt in the ledger. */
export interface AttemptInfo {
  readonly payload: Payload;
  readonly job: HandlerJob;
  readonly version: number;
}

/** The handler context plus the lease version and the harness's dependencies. */
export interface Attempt extends Context {
  readonly version: number;
  readonly tools: HandlerDeps;
}

/** An error that a test job throws on purpose. */
export class PlannedError extends Error {
  override readonly name = "PlannedError";
  readonly code = "PLANNED";
}

/** Logs the start of an attempt, and returns a function that logs its outcome. */
export function logAttemptStart(
  { journal, who }: HandlerDeps,
  { payload: { no, kind }, job, version }: AttemptInfo,
): (how: string) => void {
  const facts = { who, jobId: job.id, no, version };
  journal.write({ what: "start", ...facts, kind, attempt: job.attempt, atMs: monotonicMs() });
  return (how) => journal.write({ what: "end", ...facts, how, atMs: monotonicMs() });
}

/** Returns the abort reason's code, or else the error's code or name, but never its message. */
export function getErrorCode(error: unknown, signal: AbortSignal): string {
  const reason = signal.aborted ? (signal.reason as { readonly code?: string }).code : undefined;
  const { code, name, cause } = error as {
    readonly code?: string;
    readonly name?: string;
    readonly cause?: { readonly code?: string };
  };
  return reason ?? code ?? cause?.code ?? name ?? typeof error;
}

/** The account that the job debits. */
export const getDebitAccount = ({ no }: Pick<Payload, "no">): number =>
  (no % ACCOUNTS_PER_SIDE) + 1;

/**
 * A job's transactional effect: inserts a ledger row and transfers one unit between two accounts.
 */
export async function writeEffect(
  tx: Tx,
  { payload: { no }, job, version, tools }: AttemptInfo & { readonly tools: HandlerDeps },
): Promise<void> {
  const account = getDebitAccount({ no });
  await tx.execute(
    sql`insert into ledger.effects (no, job_id, attempt, version, who)
      values (${no}, ${job.id}, ${job.attempt}, ${version}, ${tools.who})`,
  );
  await tx.execute(
    sql`update ledger.accounts set balance = balance - 1 where id = ${account}::int`,
  );
  await tx.execute(
    sql`update ledger.accounts set balance = balance + 1 where id = ${account + ACCOUNTS_PER_SIDE}::int`,
  );
}

const ledger = pgSchema("ledger");
const accounts = ledger.table("accounts", { id: integer(), balance: bigint({ mode: "number" }) });
const effects = ledger.table("effects", {
  no: bigint({ mode: "number" }),
  jobId: bigint("job_id", { mode: "number" }),
  attempt: integer(),
  version: integer(),
  who: text(),
});

/** The same effect as one unstarted query, which `commit` sends together with its guard. */
export function buildEffect(
  tx: Tx,
  { payload: { no }, job, version, tools }: AttemptInfo & { readonly tools: HandlerDeps },
): PromiseLike<unknown> {
  const debit = tx.$with("debit").as(
    tx
      .update(accounts)
      .set({ balance: sql`balance - 1` })
      .where(eq(accounts.id, getDebitAccount({ no })))
      .returning({ id: accounts.id }),
  );
  // Reading `debit` locks the accounts in the same order as `writeEffect` does.
  const credit = tx.$with("credit").as(
    tx
      .update(accounts)
      .set({ balance: sql`balance + 1` })
      .where(eq(accounts.id, sql`(select id + ${ACCOUNTS_PER_SIDE} from debit)`))
      .returning({ id: accounts.id }),
  );
  const row = { no, jobId: job.id, attempt: job.attempt, version, who: tools.who };
  return tx.with(debit, credit).insert(effects).values(row);
}
