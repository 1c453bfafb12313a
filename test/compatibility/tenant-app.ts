import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import type { Instrumentation } from "drizzle-queue";
import type { StepTry, Worker } from "drizzle-queue/worker";
import { z } from "zod";
import type { Release } from "./releases.js";

const DAY = { days: 1 };
export const ACME = { context: { org: "acme" } };

/** What a flow does between its first and its last step. */
export const FLOWS = ["retries", "falls back", "races", "restarts", "waits", "is rewound"] as const;
export type Flow = (typeof FLOWS)[number];

/** Creates an app with tenants, step options and output. */
export function createTenantApp(release: Release, current?: () => { org: string }) {
  const { cancelledJob, createQueue, defineJob } = release.queue;
  const payload = z.string();
  const queue = "tenants";
  const jobs = {
    flow: defineJob({
      payload: z.enum(FLOWS),
      queue,
      output: z.string(),
      result: z.unknown(),
      tags: (flow) => ({ flow }),
      whenCancelled: "undo",
      retryIf: (error) => Object(error).message !== "Declined.",
    }),
    undo: defineJob({ payload: cancelledJob(payload), queue }),
    unique: defineJob({ payload, queue, idempotencyKey: (key) => key, keepKey: "while open" }),
    newest: defineJob({
      payload,
      queue,
      orderingKey: (key) => key,
      debounce: { delay: DAY, maxDelay: DAY },
      startWithin: DAY,
    }),
    rated: defineJob({ payload, queue: "rated", limitKey: (_, { tenant }) => tenant }),
    subscriber: defineJob({ payload, queue, on: "go" }),
  };
  return createQueue({
    jobs,
    messages: { go: payload },
    limits: { rated: { perKey: { starts: { count: 5, per: DAY } } } },
    context: { schema: z.object({ org: z.string() }), tenant: ({ org }) => org, current },
  });
}

/** An external service, which outlives a deploy. */
export interface Service {
  isBroken: boolean;
  readonly calls: { readonly id: number; readonly step: string; readonly key: string }[];
}

export function createTenantWorker(
  release: Release,
  db: NodePgDatabase,
  service: Service,
  instrumentation: readonly Instrumentation[] = [],
): Worker {
  return release.worker.createWorker({
    queue: createTenantApp(release),
    db,
    instrumentation,
    pollInterval: { milliseconds: 20 },
    handlers: {
      async flow({ payload, job, step, log }) {
        if (payload === "restarts") return step.restart("retries");
        const call =
          (name: string) =>
          (key: string, { output }: StepTry<string>): string => {
            service.calls.push({ id: job.id, step: name, key });
            if (service.isBroken && name !== "first")
              throw new Error(name === "card" ? "Declined." : "Unavailable.");
            output.write(name);
            log.info(name);
            return name;
          };
        let value: unknown = await step("first", call("first"));
        if (payload === "falls back")
          value = await step("card", call("card")).catch(() => "invoice");
        if (payload === "races")
          value = await step.race([step.waitFor("go", "a"), step("fast", () => "fast")]);
        if (payload === "waits") value = await step.waitFor("go", "a");
        await step("last", call("last"), { maxAttempts: 2, backoff: DAY });
        return value;
      },
      rated() {
        if (service.isBroken)
          throw new release.queue.SnoozeJob({ delay: DAY, throttle: "limitKey" });
      },
      undo: () => undefined,
      unique: () => undefined,
      newest: () => undefined,
      subscriber: () => undefined,
    },
  });
}
