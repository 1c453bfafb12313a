/** A worker of the named library whose process is killed as soon as it starts a job. */
import { createRequire } from "node:module";
import { join } from "node:path";
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";

const [library, url = "", peersFolder = "", json = "{}"] = process.argv.slice(2);
const options: object = JSON.parse(json);
const load = createRequire(join(peersFolder, "package.json"));
const publish = async (): Promise<void> => void process.kill(process.pid, "SIGKILL");

if (library === "BullMQ") {
  const { Worker } = load("bullmq");
  const connection = { host: "127.0.0.1", port: Number(new URL(url).port) };
  await new Worker("publish", publish, { connection, ...options }).waitUntilReady();
} else if (library === "graphile-worker") {
  await load("graphile-worker").run({ connectionString: url, crontab: "", taskList: { publish } });
} else {
  const db = drizzle(url);
  const queue = createQueue({ jobs: { publish: defineJob({ payload: z.unknown(), ...options }) } });
  await createWorker({ queue, db, handlers: defineHandlers(queue, db, { publish }) }).start();
}
