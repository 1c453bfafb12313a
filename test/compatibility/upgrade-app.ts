import type * as entry from "drizzle-queue";
import { z } from "zod";

/** An app for `upgrade.test.ts`, on any release. */
export function createUpgradeApp({ createQueue, defineJob }: typeof entry) {
  const options = { payload: z.string(), result: z.string() };
  return createQueue({
    jobs: {
      charge: defineJob({ ...options, idempotencyKey: (key) => key }),
      order: defineJob(options),
      sync: defineJob({ ...options, queue: "fair", limitKey: (key) => key }),
    },
    messages: { approved: z.string() },
    limits: { fair: { perKey: { running: 1 } } },
  });
}
