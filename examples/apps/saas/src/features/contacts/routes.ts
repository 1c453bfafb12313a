import { eq } from "drizzle-orm";
import { Hono } from "hono";
import { signedIn } from "../../auth.js";
import { asTenant, db } from "../../db.js";
import { queue } from "../../queue.js";
import { contacts } from "./schema.js";

export const routes = new Hono()
  .get("/contacts", signedIn, async (c) => {
    const { tenant } = c.var;
    const own = eq(contacts.tenant, tenant);
    return c.json(await asTenant(tenant, (tx) => tx.select().from(contacts).where(own).limit(100)));
  })
  .post("/contacts/sync", signedIn, async (c) => {
    const { tenant, user } = c.var;
    const { id, created } = await queue.enqueueNow(db, "syncContacts", { tenant, user });
    return c.json({ id, created }, 202);
  });
