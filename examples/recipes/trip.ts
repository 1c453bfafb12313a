/** A saga: cancels the hotel if the flight cannot be booked. */
import { createQueue, defineJob, FailJob, StepFailedError } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

const trip = defineJob({ payload: z.object({ to: z.string() }) });
export const queue = createQueue({ jobs: { trip } });
const bookFlight = () => {
  throw new FailJob("All seats are taken.");
};
export const handlers = defineHandlers(queue, db, {
  trip: async ({ payload, step }) => {
    const hotel = await step("hotel", () => `hotel in ${payload.to}`);
    try {
      await step("flight", bookFlight, { maxAttempts: 5 });
    } catch (error) {
      if (error instanceof StepFailedError)
        await step("cancel hotel", () => console.log(`Cancelled: ${hotel}`));
      throw error;
    }
  },
});
await queue.enqueueNow(db, "trip", { to: "Rome" });

// A worker with these handlers prints:
// Cancelled: hotel in Rome
