/** Which job's context a call in a handler inherits, and when it is refused instead. */
import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate } from "node:timers/promises";
import { createQueue, defineJob, FailJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerContext } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import type { Db, Tx } from "./app.js";
import { createPQueue, type Limiter, TENANTS as USERS } from "./limiters.js";

const schema = z.object({ user: z.string(), request: z.string().optional() }).optional();
type Context = z.output<typeof schema>;
const store = new AsyncLocalStorage<Context>();
const readStore = (): Context => store.getStore();

const payload = z.string();
const jobs = {
  work: defineJob({ payload, retryIf: () => false }),
  followed: defineJob({ payload, whenFailed: "alert" }),
  alert: defineJob({ payload: failedJob(payload) }),
  mail: defineJob({ payload }),
  subscriber: defineJob({ payload, on: "signedUp" }),
};
const userOf = ({ user }: { user: string }): string => user;
const createApp = (hasTenants: boolean, current?: () => Context) =>
  createQueue({
    jobs,
    messages: { signedUp: payload },
    context: { schema, tenant: hasTenants ? userOf : false, current },
  });
type App = ReturnType<typeof createApp>;
type Args = HandlerContext<typeof jobs.work, "work", Tx, typeof jobs> & { context: Context };
type Run = (dependencies?: object) => Promise<unknown>;
type Hooks = { around?: (hooked: { context: Context }, run: Run) => Promise<unknown> };

const SETS_STORE: Hooks = { around: ({ context }, run) => store.run(context, run) };
/** An equal context in another object, which does not itself say whose it is. */
const SETS_COPY: Hooks = {
  around: ({ context }, run) => store.run(context && { ...context }, run),
};
const EACH_AS_ITSELF = USERS.map((user) => `${user} as ${user}`);
const REFUSED = expect.stringContaining("cannot tell which job's context to use");
const ALL_REFUSED = { added: [], errors: USERS.map(() => REFUSED) };
const ALL_RIGHT = { added: EACH_AS_ITSELF, errors: [] };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const setUp = (queue: App, work: unknown, options: object = {}) =>
  ({ queue, db: fixture.db, only: ["work"], handlers: { work }, ...options }) as never as {
    queue: App;
    db: Db;
    handlers: never;
  };

/** Returns what the handlers have added, as "payload as user", and the errors of failed jobs. */
async function readOutcome() {
  const added = await fixture.rows(`
    select concat(payload #>> '{}', ' as ', context ->> 'user') as line from (
      select payload::jsonb, context::jsonb from queue_jobs where name in ('mail', 'subscriber')
      union all select payload::jsonb, settings::jsonb -> 'context' from queue_user_schedules
    ) as added order by 1`);
  const failed = await fixture.rows("select last_error from queue_jobs where status = 'failed'");
  return { added: added.map(({ line }) => line), errors: failed.map((row) => row["last_error"]) };
}

async function enqueueForEachUser(queue: App, name: "work" | "followed" = "work") {
  for (const user of USERS) await queue.enqueueNow(fixture.db, name, user, { context: { user } });
}

/** Runs one job for each user at the same time. They share a p-queue. */
async function runTogether(
  queue: App,
  work: (args: Args, limit: Limiter) => unknown,
  options: object = {},
) {
  await enqueueForEachUser(queue);
  const limit = createPQueue();
  await drainJobs(setUp(queue, (args: Args) => work(args, limit), { concurrency: 3, ...options }));
  return readOutcome();
}

const mailNow = (queue: App, text: string, options?: { context: Context | null }) =>
  queue.enqueueNow(fixture.db, "mail", text, options);

describe.each([
  { app: "with tenants", hasTenants: true },
  { app: "without tenants", hasTenants: false },
])("an app $app", ({ hasTenants }) => {
  const plain = createApp(hasTenants);
  const stored = createApp(hasTenants, readStore);

  type Call = (tx: Tx, text: string, options: { context?: Context }) => Promise<unknown>;
  const digest = { key: "digest", cron: "0 8 * * *" };
  const CALLS: Record<string, Call> = {
    enqueue: (tx, text, options) => plain.enqueue(tx, "mail", text, options),
    enqueueNow: (tx, text, options) => plain.enqueueNow(tx, "mail", text, options),
    enqueueMany: (tx, text, options) =>
      plain.enqueueMany(tx, [{ name: "mail", payload: text, options }]),
    send: (tx, text, options) => plain.send(tx, "signedUp", "key", text, options),
    schedule: (tx, text, options) =>
      plain.schedule(tx, "mail", text, { ...digest, key: text, ...options }),
  };

  describe.each(Object.entries(CALLS))("%s in a shared limiter", (_, call) => {
    test("is refused in the app's own transaction, until it passes the context", async () => {
      const work = (passes: boolean) => (args: Args, limit: Limiter) =>
        limit(() =>
          fixture.db.transaction((tx) =>
            call(tx, args.payload, passes ? { context: args.context } : {}),
          ),
        );
      expect(await runTogether(plain, work(false))).toEqual(ALL_REFUSED);
      const failed = await fixture.rows<{ id: number }>("select id::int from queue_jobs");
      for (const { id } of failed) await createAdmin({ queue: plain }).requeue(fixture.db, id);
      const limit = createPQueue();
      await drainJobs(setUp(plain, (args: Args) => work(true)(args, limit), { concurrency: 3 }));
      expect(await readOutcome()).toEqual(ALL_RIGHT);
    });

    test("acts as the job that owns its tx", async () => {
      const outcome = await runTogether(plain, (args, limit) =>
        args.commit((tx) => limit(() => call(tx, args.payload, {}))),
      );
      expect(outcome).toEqual(ALL_RIGHT);
    });
  });

  type Place = (args: Args, call: () => Promise<unknown>) => unknown;
  const PLACES: Record<string, Place> = {
    "a step": ({ step }, call) => step("mail", call),
    "the callback of commit": ({ commit }, call) => commit(call),
    "the callback of step.commit": ({ step }, call) => step.commit("mail", call),
  };

  describe.each(Object.entries(PLACES))("enqueueNow(db) in %s, inside a limiter,", (_, place) => {
    const work = (args: Args, limit: Limiter) =>
      limit(() => place(args, () => mailNow(stored, args.payload)));

    test("is refused if the app's store is not set", async () => {
      const around = (_hooked: unknown, run: Run) => run({ mailer: {} });
      expect(await runTogether(stored, work, { around })).toEqual(ALL_REFUSED);
    });

    test("inherits its job's context if around sets the store", async () => {
      expect(await runTogether(stored, work, SETS_STORE)).toEqual(ALL_RIGHT);
    });
  });

  test("a deferred function and the hooks follow the same rule", async () => {
    const errors: unknown[] = [];
    const tryMail = () => mailNow(plain, "refused").catch(({ message }) => errors.push(message));
    const { added } = await runTogether(
      plain,
      ({ defer, commit }) => {
        defer(tryMail);
        return commit(async () => {});
      },
      {
        around: (_: unknown, run: Run) => tryMail().then(() => run()),
        beforeCommit: async (tx: Tx, { context }: { context: Context }) => {
          await tryMail();
          await plain.enqueue(tx, "mail", context?.user ?? "");
        },
      },
    );
    expect([added, errors]).toEqual([EACH_AS_ITSELF, Array(9).fill(REFUSED)]);
  });

  test.for(["job", "jobs"] as const)("step.%s in a limiter needs no store", async (method) => {
    const outcome = await runTogether(plain, async ({ payload: text, step }, limit) => {
      // The wait is awaited outside the limiter, which would otherwise lose its slot.
      const [child] = await limit(() => [
        method === "job" ? step.job("mail", text) : step.jobs("mail", [text]),
      ]);
      await child;
    });
    expect(outcome).toEqual(ALL_RIGHT);
  });

  test("a follow-up gets the context of the job that failed in a limiter", async () => {
    await enqueueForEachUser(plain, "followed");
    const limit = createPQueue();
    const followed = () => limit(() => Promise.reject(new FailJob("no")));
    const options = { only: ["followed"], handlers: { followed }, concurrency: 3 };
    await drainJobs(setUp(plain, null, options));
    const alerts = await fixture.rows(`
      select concat(payload ->> 'payload', ' as ', context ->> 'user') as line
      from queue_jobs where name = 'alert' order by 1`);
    expect(alerts.map(({ line }) => line)).toEqual(EACH_AS_ITSELF);
  });

  test.for([
    ["the job's context", SETS_STORE],
    ["a copy of it", SETS_COPY],
  ] as const)("a shared helper needs no option if around stores %s", async ([, hooks]) => {
    const outcome = await runTogether(stored, (args) => mailNow(stored, args.payload), hooks);
    expect(outcome).toEqual(ALL_RIGHT);
  });

  test("a shared helper needs no option on a commit's tx, although the store is wrong", async () => {
    const outcome = await runTogether(
      stored,
      (args, limit) => args.commit((tx) => limit(() => stored.enqueue(tx, "mail", args.payload))),
      SETS_STORE,
    );
    expect(outcome).toEqual(ALL_RIGHT);
  });

  test("a store that is set to the job's context inside the limiter names that job", async () => {
    const outcome = await runTogether(stored, (args, limit) =>
      limit(() => store.run(args.context, () => mailNow(stored, args.payload))),
    );
    expect(outcome).toEqual(ALL_RIGHT);
  });

  test("a store that is set to another user is refused", async () => {
    const outcome = await runTogether(stored, (args) =>
      store.run({ user: "other" }, () => mailNow(stored, args.payload)),
    );
    const error = expect.stringContaining(hasTenants ? "different tenants" : "cannot tell");
    expect(outcome).toEqual({ added: [], errors: USERS.map(() => error) });
  });

  test("a store that is wrong inside the limiter is followed, as by the app's queries", async () => {
    const expected: string[] = [];
    const { added } = await runTogether(
      stored,
      (args, limit) =>
        limit(() => {
          expected.push(`${args.payload} as ${readStore()?.user}`);
          return mailNow(stored, args.payload);
        }),
      SETS_STORE,
    );
    expect(added).toEqual(expected.toSorted());
    expect(added).not.toEqual(EACH_AS_ITSELF);
  });

  describe.each([
    ["the store's object", readStore],
    ["a new object", () => readStore() && { user: readStore()?.user ?? "" }],
  ])("a drain that was created in a request, if current returns %s,", (_, current) => {
    const queue = createApp(hasTenants, current);
    async function runInRequest(hooks: Hooks) {
      await enqueueForEachUser(queue);
      const options = setUp(queue, (args: Args) => mailNow(queue, args.payload), hooks);
      await store.run({ user: "acme" }, () =>
        createDrain({ ...options, maxDuration: { seconds: 30 } }).now(),
      );
      return readOutcome();
    }

    test("does not take the request for a store that was set", async () => {
      expect(await runInRequest({})).toEqual(ALL_REFUSED);
    });

    test("gives no job the request's context if around only injects dependencies", async () => {
      const queue = createApp(hasTenants, current);
      const limit = createPQueue();
      const allStarted = createGate();
      let started = 0;
      async function work({ payload: user }: Args) {
        // The request's own user comes first, so the later tasks start in its async context.
        if (user !== "acme") await setImmediate();
        const sent = limit(() => allStarted.opened.then(() => mailNow(queue, user)));
        if ((started += 1) === USERS.length) allStarted.open();
        await sent;
      }
      await enqueueForEachUser(queue);
      const options = setUp(queue, work, { around: (_: unknown, run: Run) => run({}) });
      await store.run({ user: "acme" }, () =>
        createDrain({ ...options, maxDuration: { seconds: 30 } }).now(),
      );
      expect(await readOutcome()).toEqual(ALL_REFUSED);
    });

    test("passes on each job's context if around sets the store", async () => {
      expect(await runInRequest(SETS_COPY)).toEqual(ALL_RIGHT);
    });
  });

  test.for([
    ["is refused without a store", plain, {}, undefined, "fail"],
    ["is refused if around does not exist to set the store", stored, {}, undefined, "fail"],
    ["may pass context: null", plain, {}, { context: null }, "done"],
    ["needs no option in an app that sets its store", stored, SETS_STORE, undefined, "done"],
  ] as const)("a job without a context %s", async ([, queue, hooks, options, kind]) => {
    const setup = setUp(queue, () => mailNow(queue, "none", options), hooks);
    const { only: _, ...app } = setup as typeof setup & { only: unknown };
    expect(await runHandler({ ...app, name: "work", payload: "" })).toMatchObject({ kind });
    expect((await readOutcome()).added).toEqual(kind === "done" ? ["none as "] : []);
  });
});

const queue = createApp(true);
const ONE_JOB = { queue, name: "work", context: { user: "acme" } } as const;

describe.each(DRIVERS)("on $driver", ({ open }) => {
  const RUNNERS: Record<string, (options: ReturnType<typeof setUp>) => Promise<unknown>> = {
    async "a worker"(options) {
      await using worker = createWorker(options);
      await worker.start();
      const count = "select from queue_jobs where name = 'work' and status in ('done', 'failed')";
      await expect.poll(() => fixture.rows(count)).toHaveLength(USERS.length);
    },
    "a drain": (options) => createDrain({ ...options, maxDuration: { seconds: 30 } }).now(),
  };

  describe.each(Object.entries(RUNNERS))("%s", (_, run) => {
    test.for(["job", "batch"])("refuses enqueueNow(db) in a %s, but not its tx", async (kind) => {
      const { db, close } = open(fixture.url);
      onTestFinished(close);
      await enqueueForEachUser(queue);
      const limit = createPQueue();
      const errors: unknown[] = [];
      const work = ({ context, commit }: Args) =>
        commit((tx) =>
          limit(async () => {
            await queue.enqueueNow(db, "mail", "refused").catch((error) => errors.push(error));
            await queue.enqueue(tx, "mail", context?.user ?? "");
          }),
        );
      const handler = kind === "job" ? work : { batch: { max: 5 }, run: work };
      await run(setUp(queue, handler, { db }));
      expect(await readOutcome()).toEqual(ALL_RIGHT);
      expect(errors).toMatchObject(USERS.map(() => ({ code: "INVALID_OPTION", message: REFUSED })));
    });
  });
});

test("each job of a batch passes on its own context, if the handler stores it", async () => {
  const app = createApp(false, readStore);
  const run = async ({ jobs: members }: { jobs: readonly Args[] }) => {
    expect(members).toHaveLength(USERS.length);
    for (const job of members) await store.run(job.context, () => mailNow(app, job.payload));
  };
  for (const user of USERS)
    await app.enqueueNow(fixture.db, "work", user, { context: { user, request: "import" } });
  await drainJobs(setUp(app, { batch: { max: 5, per: ["request"] }, run }));
  expect(await readOutcome()).toEqual(ALL_RIGHT);
});

test("the store of a tenant's job may have another request id", async () => {
  const app = createApp(true, readStore);
  const around: Hooks["around"] = ({ context }, run) =>
    store.run({ user: context?.user ?? "", request: "new" }, run);
  expect(await runTogether(app, (args) => mailNow(app, args.payload), { around })).toEqual(
    ALL_RIGHT,
  );
});

describe("the test kit, with a job that runs alone,", () => {
  const key = { key: "digest" };
  const inTransaction = (call: (tx: Tx) => Promise<unknown>) => (): Promise<unknown> =>
    fixture.db.transaction(call);
  const batchingDb = { batch() {} } as never;

  test.for(
    Object.entries<() => Promise<unknown>>({
      enqueueNow: () => mailNow(queue, ""),
      enqueueInBatch: async () => void queue.enqueueInBatch(batchingDb, "mail", ""),
      unschedule: inTransaction((tx) => queue.unschedule(tx, "mail", key)),
      pauseSchedule: inTransaction((tx) => queue.pauseSchedule(tx, "mail", key)),
      resumeSchedule: inTransaction((tx) => queue.resumeSchedule(tx, "mail", key)),
      "send to all tenants": inTransaction((tx) =>
        queue.send(tx, "signedUp", "key", "", { allTenants: true }),
      ),
    }),
  )("refuses %s", async ([, call]) => {
    const run = async () => void (await call());
    const ends = [
      await runHandler({ ...ONE_JOB, payload: "", handlers: { work: run } }),
      ...(await runBatch({
        ...ONE_JOB,
        payloads: [""],
        handlers: { work: { batch: { max: 2 }, run } },
      })),
    ];
    const error = { code: "INVALID_OPTION", message: REFUSED };
    expect(ends).toMatchObject([{ error }, { error }]);
  });
});

test("commits that share a test's transaction still act as their jobs", async () => {
  await fixture.db.transaction(async (outer) => {
    const db = { transaction: (run: (tx: Tx) => unknown) => run(outer) } as never as Db;
    const limit = createPQueue();
    const runAs = (user: string) =>
      runHandler({
        ...ONE_JOB,
        db,
        payload: user,
        context: { user },
        handlers: {
          work: ({ commit }) =>
            commit(async (tx) => {
              // All commits are open once the limiter starts.
              await limit(() => undefined);
              await queue.enqueue(tx, "mail", user);
            }),
        },
      });
    await Promise.all(USERS.map(runAs));
  });
  expect(await readOutcome()).toEqual(ALL_RIGHT);
});

test("an admin call on the tx of a job without a tenant ignores the limiter's tenant", async () => {
  const app = createApp(true, readStore);
  const admin = createAdmin({ queue: app });
  const inRequest = store.run({ user: "visitor" }, () => AsyncLocalStorage.snapshot());
  const end = await runHandler({
    queue: app,
    db: fixture.db,
    name: "work",
    payload: "",
    handlers: {
      work: ({ commit }) =>
        commit(async (tx) => {
          await inRequest(() => admin.cancelMany(tx, { tags: { order: "7" } } as never));
        }),
    },
  });
  expect(end).toMatchObject({ kind: "done" });
});
