import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";
import { lineOf } from "../plan/orders.js";
import type { Session, Step } from "./actor.js";

const ordered = defineJob({
  payload: z.object({ no: z.number() }),
  orderingKey: ({ no }) => lineOf(no),
});

const queue = createQueue({
  jobs: defineJobs({
    keyed: defineJob({ payload: z.object({ no: z.number() }) }),
    ordered,
    "ordered-settle": ordered,
  }),
});

/** What producers were told, by key. */
export const told = new Map<string, { readonly id: number; readonly created: boolean }[]>();

/** Drizzle takes a client for a database; that it is inside a transaction is known here only. */
const transactionOf = ({ client }: Session) =>
  Object.assign(drizzle(client), {
    rollback(): never {
      throw new Error("Nobody rolls back here.");
    },
  });

/** The same of a job with an ordering key. */
export function orderedSteps(
  session: Session,
  no: number,
  name: "ordered" | "ordered-settle" = "ordered",
): Step[] {
  const { client } = session;
  return [
    () => client.query("begin"),
    () => queue.enqueue(transactionOf(session), name as "ordered", { no }),
    () => client.query("commit"),
  ];
}

/** A transaction that enqueues under a key: begin, enqueue, commit. */
export function enqueueSteps(session: Session, key: string): Step[] {
  const { client } = session;
  const tx = transactionOf(session);
  let answer: { readonly id: number; readonly created: boolean } | undefined;
  return [
    () => client.query("begin"),
    async () => {
      const no = Number(key.slice("key-".length));
      answer = await queue.enqueue(tx, "keyed", { no }, { idempotencyKey: key });
    },
    async () => {
      await client.query("commit");
      if (answer !== undefined) told.set(key, [...(told.get(key) ?? []), answer]);
    },
  ];
}
