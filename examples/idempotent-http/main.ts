/**
 * An external side effect, deduplicated by the receiving service.
 *
 * An HTTP call cannot be rolled back, so it must be safe to repeat after a crash. The job's
 * idempotency key is the same on every attempt, which lets the service detect duplicates.
 */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createQueue, defineJob } from "drizzle-queue";
import * as queueSchema from "drizzle-queue/schema";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { nextEvent } from "../support/next-event.js";
import { openExample } from "../support/open-example.js";

// A mock payment service that remembers idempotency keys.
const payments = new Map<string, number>();
let calls = 0;
const service = createServer((request, response) => {
  const key = String(request.headers["idempotency-key"]);
  calls++;
  const isNew = !payments.has(key);
  if (isNew) payments.set(key, 20);
  console.log(`Service: call ${calls}, key ${key}: ${isNew ? "paid" : "rejected, already paid"}`);
  response.writeHead(isNew ? 201 : 409).end();
});
service.listen(0, "127.0.0.1");
await once(service, "listening");
const url = `http://127.0.0.1:${(service.address() as AddressInfo).port}`;

const jobs = {
  charge: defineJob({
    payload: z.object({ invoice: z.string() }),
    idempotencyKey: ({ invoice }) => invoice,
    backoff: { milliseconds: 50 },
  }),
};
const queue = createQueue({ jobs });

await using example = await openExample(queueSchema);
const events = nextEvent();
const worker = createWorker({
  queue,
  db: example.db,
  instrumentation: events.instrumentation,
  handlers: {
    charge: async ({ job, signal }) => {
      const headers = { "idempotency-key": job.idempotencyKey ?? "" };
      const answer = await fetch(url, { method: "POST", headers, signal });
      // 409 means that an earlier attempt already paid, so treat it as success.
      if (!answer.ok && answer.status !== 409) throw new Error(`The service says ${answer.status}`);
      if (job.attempt === 1) throw new Error("the response was lost");
    },
  },
});
await worker.start();
await queue.enqueueNow(example.db, "charge", { invoice: "INV-7" });
const errored = await events.next("attempt.errored");
console.log(`Attempt ${errored.attempt}: ${errored.error.message}`);
const done = await events.next("job.done");
console.log(`Attempt ${done.attempt}: done`);
console.log(`Calls: ${calls}, payments: ${payments.size}`);
await worker.stop();
service.close();
service.closeAllConnections();
