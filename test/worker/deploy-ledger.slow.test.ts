/**
 * Follows the procedures of docs/guide/changing-jobs.md through a rolling deploy and a rollback,
 * and compares the calls that another service accepted with the work that was requested.
 * `deploys.test.ts` has the edits that need no procedure.
 */
import { readFileSync } from "node:fs";
import { runInNewContext } from "node:vm";
import {
  cancelledJob,
  createQueue,
  defineJob,
  FailJob,
  failedJob,
  migratePayload,
} from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { defineHandlers, type HandlerJob, type Handlers } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
/** The calls that the service has accepted, by idempotency key. */
const ledger = new Map<string, string>();
beforeEach(async () => {
  ledger.clear();
  await fixture.clear();
  await fixture.rows("delete from queue_user_schedules");
});
afterAll(() => fixture.close());

/** Loses each first response, so that another version of the app repeats the call. */
function callService(key: string, entry: string): void {
  if (ledger.has(key)) return;
  ledger.set(key, entry);
  throw new Error("The response was lost.");
}

const recipes = readFileSync(new URL("../../docs/guide/recipes.md", import.meta.url), "utf8");
const recipeKey = runInNewContext(`(job) => ${/"idempotency-key": (.*) },/.exec(recipes)?.[1]}`);

type Order = { readonly id: string } | { readonly order: string };
type OrderSchema = z.ZodType<Order, Order>;
const v1 = z.object({ id: z.string() });
const v2 = z.object({ order: z.string() });
const forward = migratePayload({ from: v1, to: v2, migrate: ({ id }) => ({ order: id }) });
const backward = migratePayload({ from: v2, to: v1, migrate: ({ order }) => ({ id: order }) });
const idOf = (order: Order | null): string =>
  order === null ? "null" : "id" in order ? order.id : order.order;

interface Version {
  readonly payload?: OrderSchema;
  /** The schema of results and messages. @default payload */
  readonly reply?: OrderSchema;
  readonly toOrder?: (id: string) => Order;
  /** Appended to every job name. */
  readonly suffix?: string;
  readonly earlierSuffixes?: readonly string[];
  readonly queue?: string;
  readonly queues?: readonly string[];
}

const withField = v1.extend({ isPrivate: z.boolean().default(false) });
const queues = ["default", "mails"];

/** Each edit has the old code, the new code, and the code that rolls it back. */
const EDITS: Readonly<Record<string, readonly [Version, Version, Version]>> = {
  "a new field": [{}, { payload: withField, toOrder: (id) => ({ id, isPrivate: false }) }, {}],
  "a converted payload": [
    { reply: backward },
    { payload: forward, toOrder: (order) => ({ order }) },
    { payload: backward },
  ],
  "a rename": [{}, { suffix: "2", earlierSuffixes: [""] }, { earlierSuffixes: ["", "2"] }],
  "a move to another queue": [{}, { queue: "mails", queues }, { queues }],
};

const KINDS = ["plain", "keyed", "child", "parent", "subscriber", "scheduled", "refund", "undo"];

function buildQueue(version: Version) {
  const { payload = v1 as OrderSchema, reply = payload, suffix = "" } = version;
  const nameOf = <N extends string>(name: N): N => `${name}${suffix}` as N;
  const renamed = <T extends object>(byName: T): T =>
    Object.fromEntries(Object.entries(byName).map(([name, each]) => [nameOf(name), each])) as T;
  const common = (name: string) => ({
    queue: version.queue ?? "default",
    backoff: { hours: 1 },
    earlierNames: (version.earlierSuffixes ?? []).map((each) => name + each),
  });
  const keyed = (name: string) => ({
    ...common(name),
    payload,
    idempotencyKey: (order: Order) => `${name} ${idOf(order)}`,
    comparePayloads: false,
  });
  const jobs = renamed({
    plain: defineJob({ ...common("plain"), payload }),
    keyed: defineJob(keyed("keyed")),
    child: defineJob({ ...keyed("child"), result: reply }),
    parent: defineJob({ ...common("parent"), payload }),
    subscriber: defineJob({ ...keyed("subscriber"), on: "paid" }),
    scheduled: defineJob({ ...common("scheduled"), payload }),
    ship: defineJob({
      ...common("ship"),
      payload,
      whenFailed: nameOf("refund"),
      whenCancelled: nameOf("undo"),
    }),
    refund: defineJob({ ...common("refund"), payload: failedJob(payload) }),
    undo: defineJob({
      ...common("undo"),
      payload: cancelledJob(payload),
      idempotencyKey: (job) => idOf(job.payload),
    }),
  });
  return { queue: createQueue({ jobs, messages: { paid: reply } }), nameOf, renamed };
}

function buildApp(version: Version) {
  const { queue, nameOf, renamed } = buildQueue(version);
  const { toOrder = (id: string): Order => ({ id }), queues: served } = version;
  const call = (kind: string, job: HandlerJob, order: Order | null): void =>
    callService(recipeKey(job), `${kind} ${idOf(order)}`);
  const handlers = defineHandlers(
    queue,
    db,
    renamed<Handlers<typeof queue.jobs, unknown, keyof typeof queue.jobs, { paid: OrderSchema }>>({
      plain: ({ job, payload }) => call("plain", job, payload),
      keyed: ({ job, payload }) => call("keyed", job, payload),
      subscriber: ({ job, payload }) => call("subscriber", job, payload),
      scheduled: ({ job, payload }) => call("scheduled", job, payload),
      refund: ({ job, payload }) => call("refund", job, payload.payload),
      undo: ({ job, payload }) => call("undo", job, payload.payload),
      ship: () => Promise.reject(new FailJob("Out of stock.")),
      child({ job, payload }) {
        call("child", job, payload);
        return payload;
      },
      async parent({ payload, step }) {
        try {
          await step.waitFor("paid", idOf(payload));
          await step.job(nameOf("child"), payload);
        } catch (error) {
          throw new FailJob(String(error));
        }
        await step("call", (key) => callService(key, `parent ${idOf(payload)}`));
      },
    }),
  );
  const drain = createDrain({
    queue,
    db,
    handlers,
    queues: served,
    userSchedules: true,
    maxDuration: { minutes: 1 },
    instrumentation: [],
  });
  const repeat = async (id: string): Promise<void> => {
    await queue.enqueueNow(db, nameOf("keyed"), toOrder(id));
    await db.transaction((tx) => queue.send(tx, "paid", id, toOrder(id)));
  };
  return {
    repeat,
    check: () => checkJobs({ queue, db, handlers, served }),
    async request(id: string): Promise<void> {
      const order = toOrder(id);
      for (const name of ["plain", "parent", "ship"] as const)
        await queue.enqueueNow(db, nameOf(name), order);
      await repeat(id);
      const cancelled = await queue.enqueueNow(db, nameOf("ship"), order);
      await createAdmin({ queue }).cancel(db, cancelled.id);
      await db.transaction((tx) =>
        queue.schedule(tx, nameOf("scheduled"), order, { key: id, cron: dailyCron }),
      );
      await fixture.rows(
        "update queue_user_schedules set last_due_at = last_due_at - interval '24 hours', next_due_at = next_due_at - interval '24 hours' where key = $1",
        [id],
      );
    },
    async run(): Promise<void> {
      await fixture.rows(
        "update queue_jobs set available_at = now() where available_at between now() and now() + interval '1 day'",
      );
      // A schedule whose payload the old code could not read is tried again later.
      await fixture.rows(
        "update queue_user_schedules set next_due_at = now() where last_error is not null",
      );
      await drain.now();
    },
  };
}

/** Half a day from now, so that no occurrence falls within a test. */
const dailyCron = `0 ${(new Date().getUTCHours() + 12) % 24} * * *`;

test.each(Object.entries(EDITS))(
  "after %s and its rollback, each call was accepted once",
  async (_, versions) => {
    const [old, next, back] = [buildApp(versions[0]), buildApp(versions[1]), buildApp(versions[2])];
    await old.request("a");
    await old.run();
    expect(await next.check()).toMatchObject({ ok: true });
    await next.repeat("a");
    await next.run();
    for (const id of ["b", "c"]) await next.request(id);
    await old.repeat("b");
    await old.request("d");
    for (const app of [old, next, old]) await app.run();
    await next.request("e");
    await next.run();
    await next.request("f");
    expect(await back.check()).toMatchObject({ ok: true });
    await back.repeat("e");
    // A parent needs the most runs: its child's call and its own are each repeated.
    for (const _run of [1, 2, 3]) await back.run();
    expect(
      await fixture.rows(
        "select name, status, last_error from queue_jobs where status <> 'done' and name not like 'ship%'",
      ),
    ).toEqual([]);
    const expected = KINDS.flatMap((kind) =>
      ["a", "b", "c", "d", "e", "f"].map((id) => `${kind} ${id}`),
    );
    expect([...ledger.values()].toSorted()).toEqual(expected.toSorted());
  },
);
