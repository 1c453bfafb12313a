/** Enqueues a job for every row of a large table, one page at a time. */
import { createQueue, defineJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

const readers = [
  { id: 1, name: "Ada" },
  { id: 2, name: "Ben" },
  { id: 5, name: "Cleo" },
];
// Your query: where id > lastId order by id limit 2
const readersAfter = (lastId: number) => readers.filter(({ id }) => id > lastId).slice(0, 2);

const page = defineJob({ payload: z.int() });
const letter = defineJob({ payload: z.string() });
export const queue = createQueue({ jobs: { page, letter } });
export const handlers = defineHandlers(queue, db, {
  page: async ({ payload: lastId, commit }) => {
    const some = readersAfter(lastId);
    const last = some.at(-1);
    if (last === undefined) return;
    console.log(some.map(({ name }) => name).join(", "));
    await commit(async (tx) => {
      await queue.enqueueMany(
        tx,
        some.map(({ name }) => ({ name: "letter", payload: name })),
      );
      await queue.enqueue(tx, "page", last.id);
    });
  },
  // Send the email here. A job can run twice, so give the mail service an idempotency key.
  letter: () => undefined,
});

// Demo only: delete from here on when you copy this file.
await queue.enqueueNow(db, "page", 0);

// A worker with these handlers prints:
// Ada, Ben
// Cleo
