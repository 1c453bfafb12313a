import { after } from "next/server";
import { z } from "zod";
import { db } from "@/server/db";
import { users } from "@/server/db/schema";
import { queue } from "@/server/queue";
import { drain } from "@/server/queue/drain";

export const signUpForm = z.object({ name: z.string().trim().min(1).max(100) });

/** Creates a user and enqueues the welcome letter: both are committed, or neither is. */
export async function signUp({ name }: z.infer<typeof signUpForm>) {
  const id = crypto.randomUUID();
  await db.transaction(async (tx) => {
    await tx.insert(users).values({ id, name });
    await queue.enqueue(tx, "welcome", { userId: id });
  });
  if (process.env.VERCEL) after(() => drain.now()); // elsewhere, a worker picks the job up
  return { id, name };
}
