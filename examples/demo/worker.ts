/** A worker process that draws the requested reports. */
import process from "node:process";
import { createWorker } from "drizzle-queue/worker";
import { connect } from "./database.js";
import { createHandlers } from "./handlers.js";
import { queue } from "./jobs.js";

/** An IPC message to the parent process. */
export type WorkerMessage =
  | { readonly type: "ready"; readonly workerId: string }
  | ({ readonly type: "started" } & Start);

/** One start of a job; `at` is in milliseconds since 1970. */
export interface Start {
  readonly jobId: number;
  readonly attempt: number;
  readonly at: number;
}

const name = process.argv[2] ?? "worker";
const db = connect(process.env["DATABASE_URL"] ?? "", name);

const worker = createWorker({
  queue,
  db,
  handlers: createHandlers(db, name),
  concurrency: 3,
  instrumentation: {
    event(event) {
      if (event.type === "job.started")
        sendToParent({
          type: "started",
          jobId: event.jobId,
          attempt: event.attempt,
          at: Date.now(),
        });
    },
  },
});

function sendToParent(message: WorkerMessage): void {
  if (process.connected) process.send?.(message);
}

async function stop(): Promise<void> {
  await worker.stop({ gracePeriod: { seconds: 5 } });
  await db.$client.end();
  if (process.connected) process.disconnect();
}

process.once("SIGTERM", () => void stop());
// Exit when the parent dies or `stop` closes the IPC channel.
process.once("disconnect", () => process.exit());
// The demo starts its workers together, once all have loaded.
process.once("message", () => void worker.start());
sendToParent({ type: "ready", workerId: worker.id });
