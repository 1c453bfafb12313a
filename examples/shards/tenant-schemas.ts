/** One queue for tenants that each have a schema. See docs/reference/sharding.md. */
import { eq, sql } from "drizzle-orm";
import type { drizzle } from "drizzle-orm/node-postgres";
import { pgTable, text, uuid } from "drizzle-orm/pg-core";
import { createQueue, defineJob, type Instrumentation, type TxOf } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";

type Db = ReturnType<typeof drizzle>;
type Tx = TxOf<Db>;

// These name no schema, so `search_path` decides whose tables they are.
const users = pgTable("users", { id: uuid("id"), name: text("name") });
export const letters = pgTable("letters", { userId: uuid("user_id"), body: text("body") });

export const queue = createQueue({
  jobs: { welcome: defineJob({ payload: z.object({ userId: z.uuid() }) }) },
  context: { schema: z.object({ tenant: z.string() }), tenant: ({ tenant }) => tenant },
});

/** Sets `search_path` to the tenant's schema until the transaction ends. */
export async function enterSchema(tx: Tx, tenant: string): Promise<void> {
  const found = await tx
    .select({ path: sql`set_config('search_path', quote_ident(nspname), true)` })
    .from(sql`pg_catalog.pg_namespace`)
    .where(sql`nspname::text = ${`tenant_${tenant}`}`);
  if (found.length === 0) throw new Error(`The tenant ${tenant} has no schema.`);
}

export function createApp(db: Db, options: { instrumentation?: Instrumentation } = {}) {
  const inSchema = <T>(tenant: string, query: (tx: Tx) => Promise<T>) =>
    db.transaction(async (tx) => {
      await enterSchema(tx, tenant);
      return query(tx);
    });

  const worker = createWorker({
    queue,
    db,
    ...options,
    beforeCommit: (tx, { context }) => enterSchema(tx, context.tenant),
    handlers: {
      welcome: async ({ payload: { userId }, context, commit }) => {
        const [user] = await inSchema(context.tenant, (tx) =>
          tx.select().from(users).where(eq(users.id, userId)),
        );
        await commit((tx) => tx.insert(letters).values({ userId, body: `Welcome, ${user?.name}` }));
      },
    },
  });

  const signUp = (tenant: string, user: { id: string; name: string }) =>
    inSchema(tenant, async (tx) => {
      await tx.insert(users).values(user);
      return queue.enqueue(tx, "welcome", { userId: user.id }, { context: { tenant } });
    });

  return { inSchema, worker, signUp };
}
