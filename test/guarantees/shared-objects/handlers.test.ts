/**
 * A handler, its hooks and its schemas share no object with the queue. Each row changes one at the
 * worst moment, and must leave the same steps, children and follow-ups as a run that does not.
 */
import { randomUUID } from "node:crypto";
import { createQueue, defineJob, FailJob, failedJob, migratePayload } from "drizzle-queue";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { type Change, inDays, keep, scramble, withoutClock } from "./scramble.js";

type Order = { items: string[]; page?: number };
const order = () => ({ items: ["a", "b", "c"], page: 1 });

/** The row that is running, and what it does to objects. */
let row: Row;
let change: Change = keep;

/** Passes its input on, as `z.custom()` and ArkType do, after the row has had its way with it. */
const passing = <T>(hook: "payloadSchema" | "contextSchema") =>
  z.preprocess((value) => row[hook]?.(value as never) ?? value, z.custom<T>()) as z.ZodType<T, T>;
const anyOrder = z.custom<Order>();
const queue = createQueue({
  jobs: {
    parent: defineJob({
      payload: passing<Order>("payloadSchema"),
      result: z.custom<Order>().optional(),
      output: z.custom<Order>(),
      whenFailed: "refund",
      startWithin: { hours: 1 },
    }),
    child: defineJob({ payload: anyOrder }),
    refund: defineJob({ payload: failedJob(anyOrder) }),
  },
  messages: { paid: anyOrder },
  context: { schema: passing<{ org: string }>("contextSchema"), tenant: ({ org }) => org },
});
const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

type Handler = HandlerFor<typeof queue, "parent", typeof db>;
interface Row {
  readonly handler: (argument: Parameters<Handler>[0]) => unknown;
  readonly around?: (hooked: { context: unknown; jobs: unknown }) => void;
  readonly payloadSchema?: (value: Order) => unknown;
  readonly contextSchema?: (value: { org: string }) => unknown;
}

/** Makes the call, and changes its arguments before awaiting it. */
function call<A extends unknown[], R>(method: (...args: A) => R, ...args: NoInfer<A>): R {
  const result = method(...args);
  change(...args);
  return result;
}
// oxlint-disable-next-line typescript/no-explicit-any -- `call` cannot infer through overloads.
const loose = (method: unknown) => method as (...args: any[]) => Promise<unknown>;

const fail = (seen?: unknown): never => {
  throw new FailJob(`Saw ${JSON.stringify(seen)}.`);
};
const editPayload = (edit: (payload: Order) => unknown): Row => ({
  handler({ payload }) {
    if (change === scramble) edit(payload);
    fail();
  },
});
/** A schema that converts its input: in place if the run changes objects, otherwise in a copy. */
const convert =
  <T extends object>(edit: (value: T) => T) =>
  (value: T) =>
    change === scramble ? Object.assign(value, edit(value)) : edit(value);
const childOptions = () => ({ runAt: inDays(3), idempotencyKey: ["k"], context: { org: "other" } });

/** Add a new method of `step`, or a new argument of handlers, here. */
const ROWS: Record<string, Row> = {
  step: {
    handler: ({ step }) =>
      call(loose(step), "a", () => fail(), { maxAttempts: 2, backoff: { days: 2 } }),
  },
  "step: its retries": {
    handler: ({ step }) =>
      call(loose(step), "a", () => Promise.reject(new Error("No.")), { backoff: { days: 2 } }),
  },
  "step: its value, while output is written": {
    async handler({ step }) {
      const value = order();
      await step("a", (_key, { output }) => {
        output.write(order());
        setImmediate(change, value);
        return value;
      });
    },
  },
  "step: the value that it returns": {
    async handler({ step }) {
      change(await step("a", order));
      await step.sleep("nap", { days: 1 });
    },
  },
  "step.commit": {
    handler: ({ step }) =>
      call(loose(step.commit), "a", async () => order(), { isolationLevel: "serializable" }),
  },
  "step.sleep: a Date": { handler: ({ step }) => call(step.sleep, "nap", inDays(3)) },
  "step.sleep: a duration": { handler: ({ step }) => call(step.sleep, "nap", { days: 3 }) },
  "step.waitFor": {
    handler: ({ step }) => call(loose(step.waitFor), "paid", ["k", 1], { until: inDays(3) }),
  },
  "step.job": { handler: ({ step }) => call(loose(step.job), "child", order(), childOptions()) },
  "step.job: after another step": {
    async handler({ step }) {
      await step("a", () => 1);
      await call(loose(step.job), "child", order());
    },
  },
  "step.jobs": { handler: ({ step }) => call(loose(step.jobs), "child", [order(), order()]) },
  "step.race": {
    async handler({ step }) {
      const steps = [step("a", order), step.sleep("nap", { days: 1 })];
      const winner = step.race(steps);
      if (change === scramble) steps.length = 0;
      return winner;
    },
  },
  "step.restart": {
    async handler({ step, payload }) {
      if (payload.page === 1) await call(loose(step.restart), { ...order(), page: 5 });
      await step.job("child", payload);
    },
  },
  "commit: after a step": {
    async handler({ step, commit }) {
      await step("a", () => 1);
      await call(loose(commit), async () => order(), { isolationLevel: "serializable" });
    },
  },
  "output.write": { handler: ({ output }) => call(output.write, order()) },
  progress: { handler: ({ progress }) => call(progress, { done: 1, of: 3, note: "one" }) },
  log: { handler: ({ log }) => call(log.info, "Seen.", order()) },
  job: {
    async handler({ job, step }) {
      change(job);
      await step.job("child", order());
    },
  },
  payload: editPayload(scramble),
  "payload: an added BigInt": editPayload((payload) => Object.assign(payload, { total: 1n })),
  "payload: an added cycle": editPayload((payload) => Object.assign(payload, { self: payload })),
  "payload: a schema that converts in place": {
    payloadSchema: convert((value) => ({ ...value, page: Number(value.page) * 100 })),
    handler: ({ payload }) => fail(payload.page),
  },
  context: {
    async handler({ context, step }) {
      change(context);
      await step.waitFor("paid", "k");
    },
  },
  "context: edited by a hook": { around: ({ context }) => change(context), handler: () => fail() },
  "context: a schema that converts in place": {
    contextSchema: convert(({ org }) => ({ org: `org-${org}` })),
    handler: ({ context }) => fail(context),
  },
  "around: its list of jobs": {
    around: ({ jobs }) => change === scramble && (jobs as unknown[]).push({}),
    handler: () => fail(),
  },
};

const setup = {
  queue,
  db,
  handlers: { parent: ((argument) => row.handler(argument)) as Handler },
  around: <T>(hooked: { context: unknown; jobs: unknown }, run: () => T) => {
    row.around?.(hooked);
    return run();
  },
};
const context = () => ({ org: "acme" });

const STORED_SQL = `select
  (select json_agg(job order by name, payload) from (
    select name, status, payload - 'id' - 'error' as payload, context, idempotency_key, result, last_error,
      progress - 'run' - 'steps' as progress, case when status = 'queued' then least(available_at, '9999-01-01') end as due
    from queue_jobs) as job) as jobs,
  (select json_agg(step order by kind, name) from (
    select kind, case when kind <> 'start' then name end as name, case when kind = 'step' then value end as value,
      due_at, message, key, tenant
    from queue_steps) as step) as steps,
  (select json_agg(chunks) filter (where chunks is not null) from queue_output) as chunks,
  (select bool_or(log::text like '%!%') from queue_output) as log`;

async function onWorker(): Promise<unknown> {
  await fixture.clear();
  const { id } = await queue.enqueueNow(db, "parent", order(), { context: context() });
  const worker = createWorker({ ...setup, only: ["parent"], instrumentation: [] });
  await worker.start();
  const REST_SQL = `select from queue_jobs where id = $1 and (status in ('done', 'failed')
    or status = 'queued' and locked_by is null and available_at > now() + interval '1 hour')`;
  await waitUntil("the job rests", async () => (await fixture.rows(REST_SQL, [id])).length > 0);
  await worker.stop();
  return fixture.rows(STORED_SQL);
}

async function inTestKit(): Promise<unknown> {
  const steps = createTestSteps(queue);
  const run = () =>
    runHandler({ ...setup, name: "parent", payload: order(), context: context(), steps });
  const first = await run();
  const end = first.kind === "wait" && first.restart ? await run() : first;
  const text = JSON.stringify([end, steps.taken, steps.waits, steps.jobs], (key, value: unknown) =>
    key === "stack" || key === "createdAt" ? undefined : value,
  );
  return JSON.parse(text);
}

describe.each([
  ["on a worker", onWorker],
  ["in the test kit", inTestKit],
])("%s", (_, observe) => {
  test.each(Object.keys(ROWS))("%s", async (name) => {
    row = ROWS[name] as Row;
    change = keep;
    const expected = withoutClock(await observe());
    change = scramble;
    expect(withoutClock(await observe())).toEqual(expected);
  });
});

test("every method of step has a row", async () => {
  let methods: string[] = [];
  row = { handler: ({ step }) => void (methods = Object.keys(step)) };
  await inTestKit();
  const covered = Object.keys(ROWS).map((name) => name.split(":")[0]);
  expect(covered).toEqual(expect.arrayContaining(methods.map((name) => `step.${name}`)));
  expect(methods).toContain("sleep");
});

describe("a correct program keeps working", () => {
  const lazyTree = (item: z.ZodType): z.ZodType =>
    z.object({ item, children: z.array(z.lazy(() => lazyTree(item))) });
  const getterTree = (item: z.ZodType): z.ZodType =>
    z.object({
      item,
      get children() {
        return z.array(getterTree(item));
      },
    });

  test.each([lazyTree, getterTree])("a schema that a generic function builds: %o", async (tree) => {
    const payload = { item: "a", children: [{ item: "b", children: [] }] };
    const jobs = { walk: defineJob({ payload: tree(z.string()) }) };
    const handlers = { walk() {} };
    const end = await runHandler({ queue: createQueue({ jobs }), handlers, name: "walk", payload });
    expect(end.kind).toBe("done");
  });

  test("a payload of 10,000 levels reaches the handler, whose edit at the bottom stays its own", async () => {
    await fixture.clear();
    const { id } = await queue.enqueueNow(db, "parent", order(), { context: context() });
    const deep = `${'{"a":'.repeat(10_000)}{"page":1}${"}".repeat(10_000)}`;
    await fixture.rows("update queue_jobs set payload = $1 where id = $2", [deep, id]);
    row = {
      handler({ payload }) {
        let bottom = Object(payload);
        while (bottom.a) bottom = bottom.a;
        fail(bottom.page++);
      },
    };
    await createWorker({
      ...setup,
      only: ["parent"],
      instrumentation: fixture.spy.listener,
    }).start();
    expect((await fixture.spy.next("job.failed")).error.message).toBe("Saw 1.");
    const SAME_SQL = `select payload ->> 'payload' = $1::jsonb::text as same from queue_jobs where name = 'refund'`;
    expect(await fixture.rows(SAME_SQL, [deep])).toEqual([{ same: true }]);
  });

  test("a child's context function gets the caller's own payload", async () => {
    const given = { ...order(), at: new Date() };
    const seen: unknown[] = [];
    const toContext = (payload: unknown) => seen.push(payload) && context();
    row = { handler: ({ step }) => loose(step.jobs)("child", [given], { context: toContext }) };
    await inTestKit();
    expect(seen).toHaveLength(1);
    expect(seen[0]).toBe(given);
  });

  test.each<[string, Row["handler"], Row["handler"]]>([
    [
      "step.sleep",
      ({ step }) => step.sleep("a", { days: 1 }),
      ({ step }) => step.sleep("a", new Date(Number.NaN)),
    ],
    [
      "step.waitFor",
      ({ step }) => step.waitFor("paid", "k", { days: 1 }),
      ({ step }) => step.waitFor("paid", "k", { until: new Date(Number.NaN) }),
    ],
    [
      "step.jobs",
      ({ step }) => step.jobs("child", [order()]),
      ({ step }) => loose(step.jobs)("child", [{ total: 1n }], { priority: 99 }),
    ],
  ])("a replay of %s ignores arguments that are now invalid", async (_, first, replay) => {
    const steps = createTestSteps(queue);
    const run = (handler: Row["handler"]) => {
      row = { handler };
      return runHandler({ ...setup, name: "parent", payload: order(), context: context(), steps });
    };
    expect(await run(first)).toMatchObject({ kind: "wait" });
    expect(await run(replay)).toMatchObject({ kind: "wait" });
  });
});

describe("a schema that converts its input in place converts it once", () => {
  const toCents = (value: unknown) => {
    Object(value).amount *= 100;
    return value;
  };
  const amount = z.number();

  async function deliver(enqueued: z.ZodType, handled = enqueued): Promise<unknown> {
    await fixture.clear();
    const of = (payload: z.ZodType) => createQueue({ jobs: { pay: defineJob({ payload }) } });
    await of(enqueued).enqueueNow(db, "pay", { amount: 2, unknown: true } as never);
    return new Promise((pay) => {
      const handlers = { pay: ({ payload }: { payload: unknown }) => pay(payload) };
      void createWorker({ queue: of(handled), db, handlers }).start();
    });
  }

  test("if its output differs each time, so that the enqueue cannot verify what it stores", async () => {
    const stamped = z.object({ amount }).transform((value) => ({ ...value, id: randomUUID() }));
    expect(await deliver(z.preprocess(toCents, stamped))).toMatchObject({ amount: 200 });
  });

  test("and what it generates is stored, so that every attempt gets the same", async () => {
    const stamp = (value: unknown) =>
      Object.assign(Object(value), { id: Object(value).id ?? randomUUID() });
    const delivered = await deliver(
      z.preprocess(stamp, z.object({ amount: amount.transform(String), id: z.string() })),
    );
    const [row] = await fixture.rows("select payload from queue_jobs");
    expect(delivered).toEqual({ amount: "2", id: row?.["payload"].id });
  });

  test("if it rejects the payload, and migratePayload converts that", async () => {
    const from = z.object({ amount });
    const to = z.preprocess(toCents, z.object({ amount, unit: z.string() }));
    const migrated = migratePayload({ from, to, migrate: (old) => ({ ...old, unit: "cent" }) });
    expect(await deliver(from, migrated)).toEqual({ amount: 200, unit: "cent" });
  });
});
