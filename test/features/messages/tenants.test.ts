import { AsyncLocalStorage } from "node:async_hooks";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import type { HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, forEveryJob, openFixture } from "../../support/fixture.js";

const requests = new AsyncLocalStorage<string>();
const payload = z.object({ round: z.int().default(0) });
const queue = createQueue({
  jobs: {
    checkout: defineJob({ payload }),
    shared: defineJob({ payload, idempotencyKey: () => "one", sharedKeys: true }),
    receipt: defineJob({ payload: z.string(), on: "shipped" }),
  },
  messages: { paid: z.string(), shipped: z.string() },
  context: {
    schema: z.string().optional(),
    tenant: (org) => org,
    current: () => requests.getStore(),
  },
});
const admin = createAdmin({ queue });

type Handler = HandlerFor<typeof queue, "checkout", Fixture["db"]>;
type HandlerArgs = Parameters<Handler>[0];

let fixture: Fixture;
let received: string[];
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => {
  received = [];
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const enqueue = (context: string | null, name: "checkout" | "shared" = "checkout") =>
  queue.enqueueNow(fixture.db, name as "checkout", {}, { context });

const send = (context: string | null, value = context ?? "nobody") =>
  fixture.db.transaction((tx) =>
    queue.send(tx, "paid", "1001", value, { context, allTenants: context === null }),
  );

async function receiveMessage({
  context,
  step,
}: Pick<HandlerArgs, "context" | "step">): Promise<void> {
  const value = await step.waitFor("paid", "1001");
  await step("note", () => void received.push(`${context ?? "nobody"} hears ${value}`));
}

const handlers = {
  ...forEveryJob(queue, () => undefined),
  checkout: receiveMessage,
  shared: receiveMessage,
};
const drain = (checkout: Handler = receiveMessage) =>
  drainJobs({ queue, db: fixture.db, handlers: { ...handlers, checkout } });

test.each([
  ["before the wait", false],
  ["while the job is suspended", true],
])("a tenant's message sent %s is not delivered to another tenant", async (_, hasParked) => {
  for (const tenant of ["acme", "beta", null]) await enqueue(tenant);
  if (hasParked) await drain();
  await requests.run("acme", () =>
    fixture.db.transaction((tx) => queue.send(tx, "paid", "1001", "acme")),
  );
  await drain();
  expect(received.toSorted()).toEqual(["acme hears acme", "nobody hears acme"]);
  await send(null);
  await drain();
  expect(received.slice(2)).toEqual(["beta hears nobody"]);
});

const NO_TENANT_ERROR = {
  code: "INVALID_OPTION",
  message: expect.stringContaining("allTenants: true"),
};

test.for([undefined, { context: undefined }, { context: null }, { allTenants: false }])(
  "rejects a send without a tenant, given the options %o",
  async (options) => {
    await fixture.db.transaction(async (tx) => {
      for (const name of ["paid", "shipped"] as const)
        await expect(queue.send(tx, name, "1001", "it", options)).rejects.toMatchObject(
          NO_TENANT_ERROR,
        );
    });
    expect(
      await fixture.rows("select from queue_messages union all select from queue_jobs"),
    ).toEqual([]);
  },
);

test("allTenants must be a boolean", async () => {
  const options = { allTenants: "false" as never };
  await expect(
    fixture.db.transaction((tx) => queue.send(tx, "paid", "1001", "it", options)),
  ).rejects.toThrow("allTenants must be");
});

test("allTenants delivers to every tenant, and enqueues a subscriber once with the sender's context", async () => {
  for (const tenant of ["acme", "beta"]) await enqueue(tenant);
  await requests.run("acme", () =>
    fixture.db.transaction(async (tx) => {
      for (const name of ["paid", "shipped"] as const)
        await queue.send(tx, name, "1001", "all", { allTenants: true });
    }),
  );
  await drain();
  expect(received.toSorted()).toEqual(["acme hears all", "beta hears all"]);
  expect(await fixture.rows("select context from queue_jobs where name = 'receipt'")).toEqual([
    { context: "acme" },
  ]);
});

test.for([
  ["checkout", undefined],
  ["shared", "acme"],
] as const)(
  "send throws in the handler of job %s (context: %s), which has no tenant to send as",
  async ([name, context]) => {
    const sender = ({ commit }: Pick<HandlerArgs, "commit">) =>
      commit((tx) => queue.send(tx, "paid", "1001", "it"));
    const outcome = await runHandler({
      queue,
      db: fixture.db,
      handlers: { ...handlers, [name]: sender },
      name: name as "checkout",
      payload: {},
      context,
    });
    expect(outcome).toMatchObject({ error: NO_TENANT_ERROR });
  },
);

test("another tenant's message does not wake a job, and explainJob names the expected tenant", async () => {
  const { id } = await enqueue("beta");
  await drain();
  await send("acme");
  let runs = 0;
  await drain((args) => {
    runs += 1;
    return receiveMessage(args);
  });
  expect(runs).toBe(0);
  expect(JSON.stringify(await admin.explainJob(fixture.db, id))).toContain(
    String.raw`sent by tenant \"beta\" or without a tenant`,
  );
});

test("a pending step.waitFor receives only its own tenant's message, even as the handler runs other steps", async () => {
  await enqueue("beta");
  await drain(async (args) => {
    const waiting = receiveMessage(args);
    for (const tenant of ["acme", "beta"]) await args.step(tenant, () => send(tenant));
    await waiting;
  });
  expect(received).toEqual(["beta hears beta"]);
});

test("after each step.restart, a job receives the next message addressed to its tenant", async () => {
  await enqueue("beta");
  for (const tenant of ["acme", "beta", "acme", null, "acme"]) await send(tenant);
  await drain(async (args) => {
    await receiveMessage(args);
    return args.step.restart({ round: args.payload.round + 1 });
  });
  expect(received).toEqual(["beta hears beta", "beta hears nobody"]);
});

test("step.waitFor in a requeued job still receives only messages from the job's tenant", async () => {
  const { id } = await enqueue("beta");
  const failIfUnpaid: Handler = async ({ step }) => {
    const value = await step.waitFor("paid", "1001", { seconds: 0 });
    if (value === undefined) throw new FailJob("unpaid");
    received.push(value);
  };
  await drain(failIfUnpaid);
  await send("acme");
  await send("beta");
  await admin.requeue(fixture.db, id);
  await drain(failIfUnpaid);
  expect(received).toEqual(["beta"]);
});

test("a sharedKeys job receives messages from any tenant, regardless of which one enqueued it", async () => {
  await enqueue("acme", "shared");
  await enqueue("beta", "shared");
  await send("beta");
  await drain();
  expect(received).toEqual(["acme hears beta"]);
});

test("a handler sends to its own tenant by default, and to every tenant with allTenants", async () => {
  const sender = ({ commit, job }: Pick<HandlerArgs, "commit"> & { job: { name: string } }) =>
    commit((tx) => queue.send(tx, "paid", "1001", job.name, { allTenants: job.name === "shared" }));
  const checkout: Handler = (args) =>
    args.context === "acme" ? sender(args) : receiveMessage(args);
  await enqueue("beta");
  await enqueue("acme");
  await drain(checkout);
  await enqueue("acme", "shared");
  await drainJobs({ queue, db: fixture.db, handlers: { ...handlers, shared: sender } });
  expect(received).toEqual(["beta hears shared"]);
});

test("stores a message's tenant with or without subscribers and an idempotency key", async () => {
  await fixture.db.transaction(async (tx) => {
    for (const name of ["paid", "shipped"] as const)
      for (const idempotencyKey of [null, "event"])
        await queue.send(tx, name, "1001", "it", { context: "acme", idempotencyKey });
  });
  expect(await fixture.rows("select from queue_messages where tenant = 'acme'")).toHaveLength(4);
});

test("createTestSteps also scopes messages by tenant", async () => {
  for (const senderTenant of ["beta", null]) {
    const steps = createTestSteps(queue);
    steps.send("paid", "1001", "acme", { tenant: "acme" });
    steps.send("paid", "1001", senderTenant ?? "nobody", { tenant: senderTenant });
    await runHandler({
      queue,
      db: fixture.db,
      handlers,
      name: "checkout",
      payload: {},
      steps,
      context: "beta",
    });
  }
  expect(received).toEqual(["beta hears beta", "beta hears nobody"]);
});
