import {
  createQueue,
  defineJob,
  defineJobs,
  type JobMap,
  type MessageMap,
  type PgTransaction,
  type Sent,
} from "drizzle-queue";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

declare const tx: PgTransaction;
const user = z.object({ user: z.string() });
const messages = { signedUp: user.extend({ plan: z.string() }), invited: user, count: z.number() };
const welcome = defineJob({ on: ["signedUp", "invited"], payload: user });
const queue = createQueue({ jobs: { welcome }, messages });

test("a subscriber's definition keeps its message names as literal types", () => {
  expectTypeOf(welcome.on).toEqualTypeOf<readonly ("signedUp" | "invited")[] | undefined>();
});

test("a subscriber's payload schema must accept every message that it subscribes to", () => {
  const payload = messages.signedUp;
  createQueue({
    jobs: defineJobs({
      plain: defineJob({ payload }),
      bill: defineJob({ on: "signedUp", payload, result: z.string() }),
    }),
    messages,
  });
  createQueue({
    // @ts-expect-error -- An invitation has no plan.
    jobs: defineJobs({ bill: defineJob({ on: ["signedUp", "invited"], payload }) }),
    messages,
  });
  createQueue({
    // @ts-expect-error -- The name is misspelt.
    jobs: defineJobs({ bill: defineJob({ on: "signdUp", payload }) }),
    messages,
  });
  // @ts-expect-error -- No message is declared.
  createQueue({ jobs: { welcome } });
});

test("generic job and message maps compile, leaving the subscriber check to run time", () => {
  const make = <M extends JobMap, S extends MessageMap>(jobs: M, given: S) =>
    createQueue({ jobs, messages: given });
  expectTypeOf(make({ welcome }, messages).messages).toEqualTypeOf<typeof messages>();
  const wide: MessageMap = messages;
  expectTypeOf(createQueue({ jobs: { welcome }, messages: wide }).jobs).toHaveProperty("welcome");
});

test("send returns its result with or without options", () => {
  expectTypeOf(queue.send(tx, "count", "a", 1)).toEqualTypeOf<Promise<Sent>>();
  expectTypeOf(queue.send(tx, "count", "a", 1, { idempotencyKey: ["a", 1] })).toEqualTypeOf<
    Promise<Sent>
  >();
  // @ts-expect-error -- There is no such option.
  void queue.send(tx, "count", "a", 1, { delay: { milliseconds: 1 } });
});

test("the context option of send is typed by the queue's context schema", () => {
  const { send } = createQueue({
    jobs: { welcome },
    messages,
    context: { schema: user, tenant: false },
  });
  void send(tx, "count", "a", 1, { context: { user: "ada" } });
  // @ts-expect-error -- A user is a string.
  void send(tx, "count", "a", 1, { context: { user: 5 } });
  // @ts-expect-error -- This queue has no context.
  void queue.send(tx, "count", "a", 1, { context: { user: "ada" } });
});
