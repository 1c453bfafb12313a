import { defineHandlers } from "drizzle-queue/worker";
import { db } from "../db.js";
import { letters } from "../schema.js";
import { queue } from "./index.js";

export const handlers = defineHandlers(queue, db, {
  welcome: async ({ payload, commit }) => {
    const body = "So good to have you!"; // slow work belongs here, where no transaction is open
    await commit((tx) => tx.insert(letters).values({ userId: payload.userId, body }));
  },
});
