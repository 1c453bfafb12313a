import { eq } from "drizzle-orm";
import { Hono } from "hono";
import { z } from "zod";
import { signedIn, tokenOf } from "../../auth.js";
import { asTenant, db } from "../../db.js";
import { admin, queue } from "../../queue.js";
import { accountOf } from "./account.js";
import { tenants } from "./schema.js";

const signUp = z.object({
  user: z.email().max(254),
  webhookUrl: z.url({ protocol: /^https?$/ }).optional(),
});

export const routes = new Hono()
  .post("/sign-up", async (c) => {
    const { user, webhookUrl } = signUp.parse(await c.req.json().catch(() => undefined));
    const tenant = crypto.randomUUID();
    const context = { tenant, requestId: c.get("requestId") };
    await asTenant(tenant, async (tx) => {
      await tx.insert(tenants).values({ id: tenant, webhookUrl });
      await queue.send(tx, "signedUp", tenant, { tenant, user }, { context });
    });
    return c.json({ tenant, token: await tokenOf({ tenant, user }) }, 201);
  })
  .get("/account", signedIn, async (c) => {
    const account = await accountOf(c.var.tenant);
    return account ? c.json(account) : c.notFound();
  })
  .get("/account/jobs", signedIn, async (c) => {
    const { tenant, user } = c.var;
    const jobs = await admin.findJobs(db, { tags: { tenant, user } });
    return c.json(jobs.map(({ id, name, status, waitsFor }) => ({ id, name, status, waitsFor })));
  })
  .delete("/account", signedIn, async (c) => {
    const { tenant } = c.var;
    await asTenant(tenant, async (tx) => {
      await tx.delete(tenants).where(eq(tenants.id, tenant));
      await admin.cancelMany(tx, { tags: { tenant } });
    });
    return c.body(null, 204);
  });
