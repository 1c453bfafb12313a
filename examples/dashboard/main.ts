/**
 * A web page for operators, behind a password, on node:http. Set PORT to keep it running:
 *
 *     PORT=3000 npx tsx examples/dashboard/main.ts
 */

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import process from "node:process";
import { createQueue, defineJob } from "drizzle-queue";
import { createDashboard, nodeListener } from "drizzle-queue/dashboard";
import * as queueSchema from "drizzle-queue/schema";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { nextEvent } from "../support/next-event.js";
import { openExample } from "../support/open-example.js";

const letter = defineJob({ payload: z.object({ to: z.string() }), retryIf: () => false });
const queue = createQueue({ jobs: { letter } });

await using example = await openExample(queueSchema);
const { db } = example;

const credentials = `Basic ${btoa("operator:open sesame")}`;
const dashboard = createDashboard({
  queue,
  db,
  basePath: "/",
  authorize: (request) =>
    request.headers.get("authorization") === credentials ||
    new Response("Who is it?", { status: 401, headers: { "www-authenticate": "Basic" } }),
});
const server = createServer(nodeListener(dashboard));
server.listen(Number(process.env["PORT"] ?? 0), "127.0.0.1");
await once(server, "listening");
const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;

const events = nextEvent();
const worker = createWorker({
  queue,
  db,
  instrumentation: events.instrumentation,
  handlers: { letter: () => Promise.reject(new Error("the post office is closed")) },
});
await worker.start();
const { id } = await queue.enqueueNow(db, "letter", { to: "Ada" });
await events.next("job.failed");

console.log(`Without a password: ${(await fetch(origin)).status}`);
const headers = { authorization: credentials, origin };
const page = await (await fetch(`${origin}/jobs/${id}`, { headers })).text();
console.log(`The page of Ada's letter: ${/<code>(Error.*?)<\/code>/.exec(page)?.[1]}`);
// Submit the same form as the Requeue button.
const body = new URLSearchParams({ action: "requeue", job: String(id) });
const answer = await fetch(`${origin}/jobs/${id}`, { method: "POST", headers, body });
console.log(`Requeue: ${/role="status">(.*?)</.exec(await answer.text())?.[1]}`);

if (process.env["PORT"] !== undefined) {
  console.log(`Look at ${origin}, as operator, with the password "open sesame". Ctrl-C ends it.`);
  await new Promise(() => {});
}
await worker.stop();
server.close();
