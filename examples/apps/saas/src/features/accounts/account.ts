import { eq } from "drizzle-orm";
import { asTenant } from "../../db.js";
import { tenants } from "./schema.js";

/** Undefined if the account was deleted. */
export async function accountOf(tenant: string) {
  const rows = await asTenant(tenant, (tx) =>
    tx.select().from(tenants).where(eq(tenants.id, tenant)),
  );
  return rows.at(0);
}
