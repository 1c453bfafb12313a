import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { setTimeout as pauseFor } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { createAdmin } from "drizzle-queue/admin";
import type pg from "pg";
import type { AckEntry } from "../ledger/entries.js";
import { type JsonLog, openJsonLog, readJsonLog } from "../ledger/json-log.js";
import { waitForPhase } from "../plan/phases.js";
import { limitOverrideFor, tenantKeyFor } from "../plan/rates.js";
import { limitKeyFor, makeWorkload, orderingKeyFor, type PlannedJob } from "../plan/workload.js";
import type { Tx } from "./attempt.js";
import { AMPLE_MAX_ATTEMPTS, type CrashQueue, createCrashQueue, TRICKY_STRINGS } from "./jobs.js";
import { monotonicMs, openPool, type ProcessConfig } from "./process-setup.js";
import { createMessageSender, type MessageSender } from "./send-messages.js";

const MAX_BATCH_SIZE = 20;
const CONCURRENT_TRANSACTIONS = 4;

interface Producer {
  readonly who: string;
  readonly db: ReturnType<typeof openPool>["db"];
  readonly queue: CrashQueue;
  readonly journal: JsonLog<AckEntry>;
  readonly messages: MessageSender;
}

/** Simulates an app that enqueues with `enqueue`, `enqueueMany` and `enqueueNow`. */
export async function runProducer(config: ProcessConfig): Promise<void> {
  const { folder, index, level, seed, who } = config;
  const path = join(folder, `acked-p${index}.jsonl`);
  const before = existsSync(path) ? readLoggedJobNumbers(path) : new Set<number>();
  const { db, pool } = openPool(config, {
    name: "app",
    max: CONCURRENT_TRANSACTIONS,
    queryTimeoutMs: 5_000,
  });
  handlePoolDisconnects(pool);
  const queue = createCrashQueue(level);
  const messages = createMessageSender({ db, queue, path: join(folder, `sent-p${index}.jsonl`) });
  const journal = openJsonLog<AckEntry>(path);
  const producer: Producer = { who, db, queue, journal, messages };
  const jobs = makeWorkload(level, seed).filter((job) => job.producer === index);
  // Enqueues that were in flight at a kill are not retried. Their result stays unknown, as in an
  // app.
  const left = jobs.filter(({ no }) => !before.has(no));
  for (const { no, kind } of jobs) if (kind === "durable" && before.has(no)) messages.send(no);
  const lanes = Array.from({ length: CONCURRENT_TRANSACTIONS }, (_, lane) =>
    left.filter((_order, position) => position % CONCURRENT_TRANSACTIONS === lane),
  );
  await Promise.all(lanes.map((lane) => produce(producer, lane, config)));
  await messages.finish();
  await Promise.race([pool.end(), pauseFor(500)]);
  process.exit(0);
}

/**
 * Workarounds that an app without a worker needs: Drizzle 0.45 leaks a connection that closes
 * during BEGIN, and node-postgres crashes the process if a checked-out connection closes.
 */
function handlePoolDisconnects(pool: pg.Pool): void {
  pool.on("connect", (client) => {
    client.on("error", () => undefined);
    client.on("end", () => {
      // Let Drizzle release the client first.
      setTimeout(() => {
        try {
          client.release(true);
        } catch {
          // The client was already released.
        }
      }, 0);
    });
  });
}

const readLoggedJobNumbers = (path: string): Set<number> => {
  // Terminate a line truncated by a kill, so that it does not corrupt the next entry.
  const text = readFileSync(path, "utf8");
  if (!text.endsWith("\n") && text !== "") openJsonLog(path).write({ what: "cut short" });
  return new Set(readJsonLog<AckEntry>(path).map((entry) => entry.no));
};

async function produce(
  producer: Producer,
  jobs: readonly PlannedJob[],
  { folder, level, startedAtMs }: ProcessConfig,
) {
  let position = 0;
  while (position < jobs.length) {
    const first = jobs[position] as PlannedJob;
    await waitForPhase(folder, level, first.atMs);
    const waitMs = startedAtMs + first.atMs - monotonicMs();
    if (waitMs > 0) await pauseFor(waitMs);
    const now = monotonicMs() - startedAtMs;
    const batch = [first];
    while (first.way === "batch" && batch.length < MAX_BATCH_SIZE) {
      const next = jobs[position + batch.length];
      if (next === undefined || next.way !== "batch" || next.atMs > now) break;
      batch.push(next);
    }
    position += batch.length;
    await enqueueAndLog(producer, batch);
    for (const { no, kind } of batch) if (kind === "durable") producer.messages.send(no);
  }
}

/** Logs the intent, enqueues the jobs, and logs the result. */
async function enqueueAndLog(producer: Producer, jobs: readonly PlannedJob[]): Promise<void> {
  const { journal, who } = producer;
  for (const { no } of jobs) journal.write({ what: "intent", no, who });
  try {
    const results = await enqueuePlannedJobs(producer, jobs);
    for (const [index, { no }] of jobs.entries()) {
      const { id, created } = results[index] as { id: number; created: boolean };
      journal.write({ what: "acked", no, who, jobId: id, created });
    }
  } catch (error) {
    if (error instanceof RolledBack) {
      for (const { no } of jobs) journal.write({ what: "rolled-back", no, who });
      return;
    }
    const code = getErrorCode(error);
    for (const { no } of jobs) journal.write({ what: "unknown", no, who, code });
    await pauseFor(50);
  }
}

/** Thrown to roll back the transaction on purpose. */
class RolledBack extends Error {}

const getErrorCode = (error: unknown): string => {
  const { code, cause } = error as {
    readonly code?: string;
    readonly cause?: { readonly code?: string };
  };
  return cause?.code ?? code ?? String((error as Error).name);
};

type EnqueueResults = readonly { readonly id: number; readonly created: boolean }[];

async function enqueuePlannedJobs(
  producer: Producer,
  jobs: readonly PlannedJob[],
): Promise<EnqueueResults> {
  const { db, queue, who } = producer;
  const [first] = jobs as readonly [PlannedJob];
  if (first.way === "now") {
    return [
      await queue.enqueueNow(db, toJobName(first), toPayload(first), toEnqueueOptions(first)),
    ];
  }
  return db.transaction(async (tx) => {
    const results = await enqueueInTransaction(tx, producer, jobs);
    for (const [index, { no }] of jobs.entries()) {
      await tx.execute(
        sql`insert into ledger.orders (no, job_id, who) values (${no}, ${results[index]?.id}, ${who})`,
      );
    }
    if (first.kind === "upgrading") await changeLimit(tx, queue, first);
    if (first.rollsBack) throw new RolledBack();
    return results;
  });
}

/** Writes the ledger row after `setLimit`, whose lock keeps a key's ledger rows in commit order. */
async function changeLimit(tx: Tx, queue: CrashQueue, { no }: PlannedJob): Promise<void> {
  const [limitKey, limit] = [tenantKeyFor(no), limitOverrideFor(no)];
  await createAdmin({ queue }).setLimit(tx, { queue: "rated", limitKey }, limit);
  await tx.execute(
    sql`insert into ledger.limits (limit_key, value) values (${limitKey}, ${JSON.stringify(limit)})`,
  );
}

async function enqueueInTransaction(
  tx: Tx,
  { queue }: Producer,
  jobs: readonly PlannedJob[],
): Promise<EnqueueResults> {
  const [first] = jobs as readonly [PlannedJob];
  if (first.way === "sql") return [await enqueueBySql(tx, first)];
  if (first.way !== "batch")
    return [await queue.enqueue(tx, toJobName(first), toPayload(first), toEnqueueOptions(first))];
  return queue.enqueueMany(
    tx,
    jobs.map((job) => ({
      name: toJobName(job),
      payload: toPayload(job),
      options: toEnqueueOptions(job),
    })),
  );
}

/**
 * The SQL function rejects limit keys until a worker has stored the limit, so skip it until then.
 */
async function enqueueBySql(tx: Tx, job: PlannedJob): Promise<EnqueueResults[number]> {
  const { kind, no } = job;
  const { rows } = await tx.execute(sql`
    select public.queue_enqueue(${kind}, ${JSON.stringify(toPayload(job))}, max_attempts => ${AMPLE_MAX_ATTEMPTS},
      queue => ${kind === "limited" || kind === "keyless" ? "limited" : "default"},
      ordering_key => ${kind === "ordered" ? orderingKeyFor(no) : null},
      limit_key => ${kind === "limited" ? limitKeyFor(no) : null}) as id
    from public.queue_limits where queue = 'limited' and max_per_key is not null`);
  if (rows[0] === undefined) throw new RolledBack();
  return { id: Number(rows[0]["id"]), created: true };
}

/** All test jobs share a payload type, so casting to one job name is safe. */
const toJobName = ({ kind }: PlannedJob): "effect" => kind as "effect";

const toPayload = ({ no, kind, workMs, fails }: PlannedJob) => ({
  no,
  kind,
  workMs,
  fails,
  text: kind === "nasty" ? (TRICKY_STRINGS[no % TRICKY_STRINGS.length] as string) : "",
});

const toEnqueueOptions = ({ kind, no }: PlannedJob) =>
  kind === "delayed" ? { delay: { milliseconds: (no * 37) % 5_000 } } : {};
