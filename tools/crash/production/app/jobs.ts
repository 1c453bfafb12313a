import { randomUUID } from "node:crypto";
import { setTimeout as pauseFor } from "node:timers/promises";
import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob } from "drizzle-queue";
import type { BatchHandlerFor, HandlerFor } from "drizzle-queue/worker";
import { z } from "zod";
import type { Random } from "../../plan/random.js";
import type { Write } from "../tables.js";
import type { Route } from "./config.js";

const payload = z.object({ item: z.string() });

/** Leases, attempts, backoff and timeouts keep their defaults. */
export function createAppQueue(queue: Route) {
  const plain = defineJob({ payload, queue });
  const keyed = defineJob({ payload, queue, idempotencyKey: ({ item }) => item });
  return createQueue({
    jobs: { plain, keyed, batched: plain, durable: plain, parent: plain, child: keyed },
  });
}

type AppQueue = ReturnType<typeof createAppQueue>;
type NewWrite = Omit<Write, "app">;

export interface App {
  readonly queue: AppQueue;
  readonly db: NodePgDatabase;
  readonly random: Random;
  /** Logs, outside the database, that the call which wrote this row has resolved. */
  readonly acknowledge: (write: NewWrite) => void;
}

/** Inserts a row with a new token, and returns it. */
export async function insertWrite(
  tx: Pick<NodePgDatabase, "execute">,
  item: string,
  caller: Write["caller"],
): Promise<NewWrite> {
  const token = randomUUID();
  await tx.execute(
    sql`insert into public.app_writes (item, caller, token) values (${item}, ${caller}, ${token})`,
  );
  return { item, caller, token };
}

const appWrites = pgTable("app_writes", { item: text(), caller: text(), token: text() });

type AppHandlers = {
  readonly [Name in "plain" | "keyed" | "child" | "durable" | "parent"]: HandlerFor<
    AppQueue,
    Name,
    NodePgDatabase
  >;
} & { readonly batched: BatchHandlerFor<AppQueue, "batched", NodePgDatabase> };

type CommitContext = Pick<Parameters<AppHandlers["plain"]>[0], "payload" | "commit">;

export function createHandlers({ random, acknowledge }: App): AppHandlers {
  // A stall also blocks claims, so only jobs that are already running can reach their COMMIT.
  const work = (): Promise<void> => pauseFor(random.integer(100, 500));
  const commitItem = async ({ payload: { item }, commit }: CommitContext): Promise<void> => {
    await work();
    const writes: NewWrite[] = [];
    await commit(async (tx) => writes.push(await insertWrite(tx, item, "commit")));
    for (const write of writes) acknowledge(write);
  };
  return {
    // On node-postgres, this form sends the write together with the guard and COMMIT.
    async plain({ payload: { item }, commit }) {
      await work();
      const write: NewWrite = { item, caller: "commit", token: randomUUID() };
      await commit((tx) => tx.insert(appWrites).values(write));
      acknowledge(write);
    },
    keyed: commitItem,
    child: commitItem,
    batched: {
      batch: { max: 10 },
      async run({ commit }) {
        await work();
        const writes: NewWrite[] = [];
        await commit(async (tx, held) => {
          for (const job of held)
            writes.push(await insertWrite(tx, job.payload.item, "batch commit"));
        });
        for (const write of writes) acknowledge(write);
      },
    },
    async durable({ payload: { item }, step }) {
      for (const part of ["1", "2"]) {
        await work();
        let own: NewWrite | undefined;
        const stored = await step.commit(part, async (tx) => {
          own = await insertWrite(tx, `${item}/${part}`, "step.commit");
          return own;
        });
        // A replay vouches for the stored row. A call that ran must also vouch for its own.
        acknowledge(stored);
        if (own !== undefined && own.token !== stored.token) acknowledge(own);
      }
    },
    async parent({ payload: { item }, step, commit }) {
      await work();
      await step.jobs("child", [{ item: `${item}/1` }, { item: `${item}/2` }]);
      await commitItem({ payload: { item }, commit });
    },
  };
}
