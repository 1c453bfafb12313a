import { defineWorker } from "drizzle-queue/worker";
import { db, setTenant } from "./db.js";
import { crmOf } from "./features/contacts/crm.js";
import { queue } from "./queue.js";

export const setup = defineWorker({
  queue,
  db,
  around: ({ context, job }, run) =>
    run({
      crm: crmOf(context.tenant),
      log: (text: string) => console.log(`[${context.requestId}] ${job.name}: ${text}`),
    }),
  beforeCommit: (tx, { context }) => setTenant(tx, context.tenant),
});
