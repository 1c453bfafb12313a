import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import type { Broker } from "./broker.js";

const relay = defineJob({
  payload: z.object({
    /** Made by the producer. Consumers know a repeat by it. */
    id: z.uuid(),
    /** What the event is about, such as an order. The events of one key keep their order. */
    key: z.string().min(1),
    /** The routing key, such as "order.paid". */
    type: z.string().regex(/^[\w.-]{1,255}$/),
    data: z.json(),
  }),
  queue: "outbox",
  orderingKey: ({ key }) => key,
  holdKeyWhenFailed: true,
  // A broker whose disk is full neither confirms nor refuses.
  timeout: { seconds: 30 },
  // These attempts outlast about three days without a broker.
  maxAttempts: 10_000,
  backoff: { base: { milliseconds: 100 }, max: { seconds: 30 } },
});

/** The outbox: enqueue an event in the transaction that makes it true. */
export const outbox = createQueue({ jobs: defineJobs({ relay }) });

/** The relay. A job is done only when the broker has confirmed, and only then does the next one of its key start. */
export const relayTo = (broker: Broker) =>
  defineHandlers(outbox, {
    relay: ({ payload, signal }) =>
      broker.publish({ id: payload.id, routingKey: payload.type, body: payload }, signal),
  });
