import { Hono } from "hono";
import { bearerAuth } from "hono/bearer-auth";
import { z } from "zod";
import { db } from "../../db.js";
import { env } from "../../env.js";
import { queue } from "../../queue.js";
import { messages } from "./jobs.js";

const billingEvent = messages.planChanged.extend({ id: z.string().min(1).max(100) });
const fromProvider = bearerAuth({ token: env.BILLING_SECRET });

export const routes = new Hono().post("/billing/webhook", fromProvider, async (c) => {
  const { id, ...change } = billingEvent.parse(await c.req.json().catch(() => undefined));
  const context = { tenant: change.tenant, requestId: c.get("requestId") };
  const { created } = await db.transaction((tx) =>
    queue.send(tx, "planChanged", change.tenant, change, { idempotencyKey: id, context }),
  );
  return c.json({ isDuplicate: !created });
});
