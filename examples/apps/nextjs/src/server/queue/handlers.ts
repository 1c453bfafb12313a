import { eq } from "drizzle-orm";
import { FailJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { db } from "@/server/db";
import { letters, users } from "@/server/db/schema";
import { queue } from "@/server/queue";

export const handlers = defineHandlers(queue, db, {
  welcome: async ({ payload, commit }) => {
    const [user] = await db.select().from(users).where(eq(users.id, payload.userId));
    if (!user) throw new FailJob("The user is gone.");
    const body = `So good to have you, ${user.name}!`; // slow work belongs here, where no transaction is open
    await commit((tx) => tx.insert(letters).values({ userId: user.id, body }));
  },
  countUsers: async () => console.log(`${await db.$count(users)} users have signed up.`),
});
