/**
 * A durable `useChat` agent (docs/guide/agents.md). Reload the page or kill the worker mid-answer.
 *
 *     npx tsx examples/agent/main.ts
 */
import { drizzle } from "drizzle-orm/node-postgres";
import * as queueSchema from "drizzle-queue/schema";
import { openExample } from "../support/open-example.js";
import { serve } from "../support/serve.js";
import { buildPage } from "./build-page.js";
import { keepWorker } from "./keep-worker.js";
import { createRoutes } from "./routes.js";
import * as agentSchema from "./schema.js";

// Ctrl-C removes the database.
const { db } = await openExample({ ...queueSchema, ...agentSchema });
const routes = createRoutes(drizzle(db.$client), await buildPage());
console.log(`Ask at ${await serve(routes.fetch)}. Ctrl-C ends it.`);
keepWorker(db.$client.options.connectionString ?? "", (pid) =>
  console.log(`A worker has started. Try: kill -9 ${pid}`),
);
