import { Hono } from "hono";
import { z } from "zod";
import { db } from "./db.js";
import { queue } from "./queue/index.js";
import { letters, users } from "./schema.js";

const signUp = z.object({ name: z.string().trim().min(1).max(100) });

export const app = new Hono()
  .get("/health", (context) => context.text("ok"))
  .post("/users", async (context) => {
    const form = signUp.safeParse(await context.req.json().catch(() => undefined));
    if (!form.success) return context.json({ error: "A name is needed." }, 400);
    const id = crypto.randomUUID();
    // The user and the job are committed together, or neither is.
    await db.transaction(async (tx) => {
      await tx.insert(users).values({ id, name: form.data.name });
      await queue.enqueue(tx, "welcome", { userId: id });
    });
    return context.json({ id }, 201);
  })
  .get("/letters", async (context) => context.json(await db.select().from(letters).limit(100)));
