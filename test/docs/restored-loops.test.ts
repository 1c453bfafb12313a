import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import pg from "pg";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { copyDatabase, createDatabase, type TestDatabase } from "../support/database.js";
import { readPage } from "./pages.js";

const [SKIP_IDS = "missing block"] =
  /-- skip ids[^`]*/.exec(readPage("docs/reference/restores.md").text) ?? [];

const queue = createQueue({ jobs: { bill: defineJob({ payload: z.number(), maxAttempts: 1 }) } });
const admin = createAdmin({ queue });

type Reset = "restart" | "requeue";

/** Charges one round of a job, which then starts over. Returns the key that the provider got. */
async function chargeRound({ url }: TestDatabase, reset: Reset): Promise<string | undefined> {
  // A database can be copied only while nobody is connected.
  const db = drizzle(new pg.Pool({ connectionString: url }));
  try {
    const { id } = await queue.enqueueNow(db, "bill", 1, { idempotencyKey: "ada" });
    let sentKey: string | undefined;
    await admin.runNow(db, id);
    await drainJobs({
      queue,
      db,
      timeout: { minutes: 1 },
      handlers: {
        async bill({ payload: month, step }) {
          if (month > 1) await step.sleep("month", { days: 30 });
          await step("charge", (key) => void (sentKey = key));
          if (reset === "requeue") throw new Error("Refunded.");
          return step.restart(month + 1);
        },
      },
    });
    if (reset === "requeue") await admin.requeue(db, id, { fromStart: true });
    return sentKey;
  } finally {
    await db.$client.end();
  }
}

test.for<Reset>(["restart", "requeue"])(
  "after the documented restore, a %s never gives a round the step key of another",
  async (reset) => {
    const original = await createDatabase();
    onTestFinished(() => original.drop());
    await chargeRound(original, reset);
    const restored = await copyDatabase(original);
    onTestFinished(() => restored.drop());
    const lost = [await chargeRound(original, reset), await chargeRound(original, reset)];

    await restored.pool.query(SKIP_IDS);
    expect(await chargeRound(restored, reset)).toBe(lost[0]);
    // Other jobs draw from the same sequence, so a key that is issued again could go to any round.
    const later = await chargeRound(restored, reset);
    expect(later).toBeTypeOf("string");
    expect(lost).not.toContain(later);
  },
);
