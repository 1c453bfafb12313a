/** Logs each action of an operator, and stores an audit entry in the action's own transaction. */

import { sql } from "drizzle-orm";
import { createQueue, defineJob, type Instrumentation, type QueueEvent } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import * as queueSchema from "drizzle-queue/schema";
import { z } from "zod";
import { openExample } from "../support/open-example.js";

await using example = await openExample({ ...queueSchema });
const { db } = example;

const audit: Instrumentation = {
  event(event) {
    if (event.type === "admin.action") console.log(event.actor, event.action, event.jobIds);
  },
};
const jobs = { purge: defineJob({ payload: z.string() }) };
const queue = createQueue({ jobs, instrumentation: audit });

const { id } = await queue.enqueueNow(db, "purge", "account-7");
await createAdmin({ queue, actor: "ada" }).cancelMany(db, [id, 404]);

// In a transaction, the entry commits or rolls back together with the action.
await db.execute(sql`create table audit_log (at timestamptz default now(), event jsonb)`);
await db.transaction(async (tx) => {
  const events: QueueEvent[] = [];
  const instrumentation: Instrumentation = { event: (event) => void events.push(event) };
  await createAdmin({ queue, actor: "grace", instrumentation }).requeue(tx, id);
  for (const event of events)
    await tx.execute(
      sql`insert into audit_log (event) values (${JSON.stringify(event)}::text::jsonb)`,
    );
});
console.log(await db.$count(sql`audit_log`), "entry");
