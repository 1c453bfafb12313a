/**
 * The worker of the scenarios in `test/crash/outages.heavy.test.ts`. It prints one line of JSON for
 * each event.
 */
import { once } from "node:events";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { z } from "zod";

const timed = defineJob({ payload: z.object({ ms: z.number() }), lease: { seconds: 2 } });
const gated = defineJob({ payload: z.object({}) });
/** The scenario sends this signal once the database is down. */
const outage = once(process, "SIGUSR2");

await createWorker({
  queue: createQueue({ jobs: { poison: timed, healthy: timed, commit: gated, stepCommit: gated } }),
  db: drizzle(new pg.Pool({ connectionString: process.env["DATABASE_URL"] })),
  pollInterval: { milliseconds: 100 },
  instrumentation: { event: (event) => void process.stdout.write(`${JSON.stringify(event)}\n`) },
  handlers: {
    async poison({ payload }) {
      await sleep(payload.ms);
      process.kill(process.pid, "SIGKILL");
    },
    healthy: ({ payload }) => sleep(payload.ms),
    async commit({ commit }) {
      await outage;
      await commit((tx) => tx.execute(sql`insert into effects values ('commit')`));
    },
    async stepCommit({ step }) {
      await step("load", () => 1);
      await outage;
      await step.commit("write", async (tx) => {
        await tx.execute(sql`insert into effects values ('stepCommit')`);
      });
    },
  },
}).start();
