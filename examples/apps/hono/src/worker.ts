import { once } from "node:events";
import { createWorker, logEvents } from "drizzle-queue/worker";
import { db } from "./db.js";
import { handlers } from "./handlers.js";
import { queue } from "./queue.js";

const worker = createWorker({ queue, db, handlers, instrumentation: logEvents(console) });
await worker.start();

await Promise.race([once(process, "SIGTERM"), once(process, "SIGINT")]);
await worker.stop({ gracePeriod: { seconds: 25 } }); // your platform must wait longer before it kills the process
await db.$client.end();
