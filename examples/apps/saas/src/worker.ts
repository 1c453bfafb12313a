import { serve } from "@hono/node-server";
import { createWorker, runUntilSignal } from "drizzle-queue/worker";
import { Hono } from "hono";
import { env } from "./env.js";
import { handlers } from "./handlers.js";
import { setup } from "./worker-setup.js";

const worker = createWorker({ ...setup, handlers });

const probes = new Hono()
  .get("/alive", (c) => c.json(worker.health(), worker.health().isAlive ? 200 : 503))
  .get("/ready", (c) => c.json(worker.health(), worker.health().isReady ? 200 : 503));
serve({ fetch: probes.fetch, port: env.PROBE_PORT }, ({ port }) =>
  console.log(`Probes on port ${port}`),
);

await runUntilSignal(worker, { gracePeriod: { seconds: 25 } }); // your platform must wait longer before it kills the process
process.exit(); // the probe server would keep the process open
