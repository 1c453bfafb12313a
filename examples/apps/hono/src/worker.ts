import { createWorker, logEvents, runUntilSignal } from "drizzle-queue/worker";
import { db } from "./db.js";
import { handlers } from "./handlers.js";
import { queue } from "./queue.js";

const worker = createWorker({ queue, db, handlers, instrumentation: logEvents(console) });

await runUntilSignal(worker, { gracePeriod: { seconds: 25 } }); // your platform must wait longer before it kills the process
await db.$client.end();
