/** A saga: cancels the hotel if the flight cannot be booked. */
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

const trip = defineJob({ payload: z.object({ to: z.string() }) });
export const queue = createQueue({ jobs: { trip } });

// These stand for your booking service. A step can repeat, so send each key as an idempotency key.
// Throw `SnoozeJob` for a 429, or a quota that outlasts the flight's tries cancels the hotel.
const bookHotel = (to: string, _key: string): string => `hotel in ${to}`;
const cancelHotel = (hotel: string, _key: string): void => console.log(`Cancelled: ${hotel}`);
const bookFlight = (_to: string, _key: string): never => {
  throw new FailJob("All seats are taken.");
};

export const handlers = defineHandlers(queue, db, {
  trip: async ({ payload, step }) => {
    const hotel = await step("hotel", (key) => bookHotel(payload.to, key));
    try {
      await step("flight", (key) => bookFlight(payload.to, key));
    } catch (error) {
      await step("cancel hotel", (key) => cancelHotel(hotel, key));
      throw error;
    }
  },
});

// Demo only: delete from here on when you copy this file.
await queue.enqueueNow(db, "trip", { to: "Rome" });

// A worker with these handlers prints:
// Cancelled: hotel in Rome
