/** A process that runs workers on command, each with its own pool. Any uncaught error ends it. */
import process from "node:process";
import { setTimeout as pauseFor } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, type QueueEvent } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { openDatabase } from "../app/open-database.js";
import { pollUntil } from "../poll.js";
import {
  type Command,
  QUERY_UNDER_LOCK,
  type Reply,
  type Request,
  SLOTS,
  type WorkerConfig,
  type WorkerStatus,
} from "./protocol.js";

type RunCommand = (command: Command) => Promise<WorkerStatus>;

function createApp(config: WorkerConfig): RunCommand {
  const db = openDatabase(config);
  const charge = defineJob({
    payload: z.object({ item: z.string(), workMs: z.number() }),
    queue: config.queue,
    lease: { milliseconds: config.leaseMs },
    backoff: { seconds: 1 },
  });
  const queue = createQueue({ jobs: { charge } });
  const seen = { startedHandlers: 0, events: [] as string[], hasReportedProblem: false };
  const event = (each: QueueEvent): void => {
    process.stdout.write(`${new Date().toISOString()} ${config.name} ${JSON.stringify(each)}\n`);
    if (/^(pool|transaction)\./.test(each.type)) seen.events.push(each.type);
    const { isReady, problem } = worker.health();
    seen.hasReportedProblem ||= seen.startedHandlers > 0 && !isReady && problem !== null;
  };
  const worker = createWorker({
    queue,
    db,
    concurrency: SLOTS,
    throughPooler: config.route === "pooled",
    instrumentation: { event },
    handlers: {
      async charge({ job, payload, commit }) {
        seen.startedHandlers += 1;
        for (const untilMs = performance.now() + payload.workMs; performance.now() < untilMs; ) {
          // Keeps the pool from closing its last connection.
          await db.execute(sql`select 1`).catch(() => undefined);
          await pauseFor(500);
        }
        await commit(async (tx) => {
          await tx.execute(
            sql`select from public.app_accounts where name = ${config.queue} for update`,
          );
          await tx.execute(sql`${sql.raw(QUERY_UNDER_LOCK)} values (${job.id}, ${config.queue})`);
        });
      },
    },
  });
  const fillPool = async (): Promise<void> => {
    let open = 0;
    const hold = (): Promise<boolean> => {
      open += 1;
      return pollUntil(() => open === SLOTS, Infinity);
    };
    await Promise.all(Array.from({ length: SLOTS }, () => db.transaction(hold)));
  };
  return async (command) => {
    if (command.kind === "start") await worker.start();
    if (command.kind === "stop") await worker.stop({ gracePeriod: { seconds: 0 } });
    if (command.kind === "fill pool") await fillPool();
    if (command.kind === "enqueue")
      await db.transaction(async (tx) => {
        for (let nth = 0; nth < command.count; nth += 1)
          await queue.enqueue(tx, "charge", { item: config.queue, workMs: command.workMs });
      });
    return { ...seen, isReady: worker.health().isReady };
  };
}

const apps = new Map<string, RunCommand>();
process.on("disconnect", () => process.exit(1));
process.on("message", ({ id, config, command }: Request) => {
  const run = apps.get(config.name) ?? createApp(config);
  apps.set(config.name, run);
  void run(command).then((status) => process.send?.({ id, status } satisfies Reply));
});
