import { sql } from "drizzle-orm";
import { createQueue, type Duration, defineJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS, type DriverUnderTest } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

type Tx = TxOf<AppDatabase["db"]>;
const KINDS = ["commit", "step", "batch", "parent"] as const;
type Kind = (typeof KINDS)[number];
const BEGIN = /\bbegin\b/i;

let fixture: Fixture;
let close: () => Promise<void>;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (n int)");
});
afterEach(async () => {
  await close();
  await fixture.clear();
  await fixture.rows("delete from effects");
});
afterAll(() => fixture.close());

interface Scenario {
  /**
   * Cuts any connection that sends a matching statement. If omitted, the whole database goes down.
   */
  readonly cutAt?: RegExp;
  readonly times?: { readonly lease?: Duration; readonly timeout?: Duration };
  /** Runs at the end of `beforeCommit`. */
  readonly hook?: (tx: Tx) => Promise<unknown>;
  readonly stepOptions?: { readonly timeout: Duration; readonly maxAttempts: number };
  readonly writesOutput?: boolean;
}

/** Starts a job that fails at its first error. The outage begins just before its transaction. */
async function startScenario(
  open: DriverUnderTest["open"],
  kind: Kind,
  { cutAt, times, hook, stepOptions, writesOutput }: Scenario = {},
) {
  const payload = z.object({});
  const job = defineJob({ payload, retryIf: () => false, ...times });
  const writer = defineJob({ payload, output: z.string(), retryIf: () => false, ...times });
  const child = defineJob({ payload, orderingKey: () => "a" });
  const queue = createQueue({
    jobs: { commit: writer, step: job, batch: job, parent: job, child },
  });
  const proxy = await createTcpProxy(fixture.url);
  const app = open(proxy.url, { max: 2 });
  const spy = createEventSpy();
  let calls = 0;
  let hasOutageStarted = false;
  const startOutage = (): void => {
    if (hasOutageStarted) return;
    hasOutageStarted = true;
    proxy.intercept((chunk, direction, connection) => {
      if (direction === "toClient" || cutAt?.test(chunk.toString("latin1")) !== true) return "pass";
      connection.cut();
      return "drop";
    });
    if (cutAt !== undefined) return;
    proxy.refuse();
    proxy.cut();
  };
  const write = async (tx: Tx): Promise<void> => {
    calls += 1;
    await tx.execute(sql`insert into effects values (1)`);
  };
  const worker = createWorker({
    queue,
    db: app.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: spy.listener,
    async beforeCommit(tx) {
      await tx.execute(sql`select 'in the hook'`);
      await hook?.(tx);
    },
    handlers: {
      async commit({ commit, output, log }) {
        startOutage();
        if (writesOutput) {
          log.info("a line");
          output.write("a chunk");
        }
        await commit(write);
      },
      async step({ step }) {
        await step("load", () => 1);
        startOutage();
        await (stepOptions
          ? step.commit("write", write, stepOptions)
          : step.commit("write", write));
      },
      batch: {
        batch: { max: 10 },
        async run({ commit }) {
          startOutage();
          await commit(write);
        },
      },
      async parent({ step }) {
        await step("load", () => 1);
        startOutage();
        await step.job("child", {});
      },
      child: ({ commit }) => commit(write),
    },
  });
  close = async () => {
    await worker.stop({ gracePeriod: { seconds: 0 } });
    await app.close();
    await proxy.close();
  };
  const { id } = await queue.enqueueNow(fixture.db, kind as "commit", {});
  await worker.start();
  const retries = (): number =>
    spy.all("statement.errored").filter(({ statement }) => statement === "begin").length;
  const state = async (): Promise<Record<string, unknown>> => {
    const [row] = await fixture.rows<object>(
      "select status, attempts, last_error as error, (select count(*)::int from effects) as effects from queue_jobs where id = $1",
      [id],
    );
    return { ...row, calls };
  };
  return {
    worker,
    spy,
    state,
    retries,
    cancel: () => createAdmin({ queue }).cancel(fixture.db, id),
    // Wait for more retries than the pool has connections, to expose a connection leak.
    waitForRetries: () => waitUntil("three retries", () => retries() >= 3),
    endOutage(): void {
      proxy.intercept(undefined);
      proxy.resume();
    },
    async waitForFinish(): Promise<Record<string, unknown>> {
      await waitUntil(
        "the job has finished",
        async () => !/queued|running/.test(String((await state())["status"])),
      );
      return state();
    },
  };
}

const DONE = { status: "done", attempts: 1, error: null, effects: 1, calls: 1 };

describe.for(DRIVERS)("commits during an outage on $driver", ({ driver, open }) => {
  describe.for(KINDS)("a transaction of kind $0", (kind) => {
    test.for<[string, Scenario]>([
      ["the database is down", {}],
      ["the connection is lost at BEGIN", { cutAt: BEGIN }],
      [
        "the connection is lost after BEGIN",
        { cutAt: kind === "parent" ? /insert into \S*queue_jobs/ : /in the hook/ },
      ],
    ])("retries the transaction if %s", async ([, scenario]) => {
      const run = await startScenario(open, kind, scenario);
      // This driver's pool waits for the server instead of rejecting, so there are no retries to
      // count. Count failed claims instead.
      if (driver === "drizzle-orm/postgres" && scenario.cutAt === undefined)
        for (let failed = 0; failed < 4; failed += 1)
          await run.spy.next("statement.errored", ({ statement }) => statement === "claim");
      else await run.waitForRetries();
      run.endOutage();
      expect(await run.waitForFinish()).toEqual(DONE);
    });

    test("releases the job if the worker stops during the retries", async () => {
      const run = await startScenario(open, kind, { cutAt: BEGIN });
      await run.waitForRetries();
      expect(await run.worker.stop({ gracePeriod: { seconds: 0 } })).toMatchObject({
        abandoned: [],
      });
      expect(await run.state()).toMatchObject({ status: "queued", attempts: 0, calls: 0 });
    });

    test("stops retrying when the job is cancelled", async () => {
      const run = await startScenario(open, kind, { cutAt: BEGIN });
      await run.waitForRetries();
      await run.cancel();
      expect(await run.waitForFinish()).toMatchObject({ status: "cancelled", calls: 0 });
      expect(run.spy.all("handler.stuck")).toEqual([]);
    });
  });

  test.for(["commit", "batch"] as const)(
    "a %s stops retrying when the attempt times out",
    async (kind) => {
      const run = await startScenario(open, kind, {
        cutAt: BEGIN,
        times: { timeout: { milliseconds: 500 } },
      });
      expect(await run.waitForFinish()).toMatchObject({
        error: expect.stringContaining("ATTEMPT_TIMED_OUT"),
        calls: 0,
      });
      expect(run.spy.all("handler.stuck")).toEqual([]);
    },
  );

  test("an outage that outlasts the lease does not consume an attempt", async () => {
    const run = await startScenario(open, "commit", { times: { lease: { seconds: 2 } } });
    // The lease expires, and the wait for a connection ends, at about the same time.
    await waitUntil("the worker has given the job up", () =>
      run.spy.all().some(({ type }) => type === "lease.lost" || type === "pool.unavailable"),
    );
    await waitUntil(
      "the lease has expired",
      async () => (await fixture.rows("select from queue_jobs where lease_until < now()")).length,
    );
    run.endOutage();
    expect(await run.waitForFinish()).toEqual(DONE);
  });

  test("releases the job if the app's pool stays unreachable for as long as a lease lasts", async () => {
    const run = await startScenario(open, "commit", {
      cutAt: BEGIN,
      times: { lease: { seconds: 2 } },
    });
    await run.spy.next("job.released");
    expect(await run.state()).toMatchObject({ status: "queued", attempts: 0, calls: 0 });
    run.endOutage();
    expect(await run.waitForFinish()).toEqual(DONE);
  });

  test.for(["commit", "step", "batch"] as const)(
    "does not rerun the callback of a %s that loses its connection",
    async (kind) => {
      const run = await startScenario(open, kind, { cutAt: /insert into effects/ });
      expect(await run.waitForFinish()).toMatchObject({ status: "failed", calls: 1 });
    },
  );

  test("a handler that has written output still commits once the database is back", async () => {
    const run = await startScenario(open, "commit", { writesOutput: true });
    for (let failed = 0; failed < 4; failed += 1)
      await run.spy.next("statement.errored", ({ statement }) => statement === "claim");
    run.endOutage();
    expect(await run.waitForFinish()).toEqual(DONE);
  });

  test("does not retry the beforeCommit hook after its step has timed out", async () => {
    let hooks = 0;
    const run = await startScenario(open, "step", {
      cutAt: /insert into effects/,
      times: { lease: { seconds: 3 } },
      stepOptions: { timeout: { milliseconds: 300 }, maxAttempts: 1 },
      async hook() {
        hooks += 1;
        await fixture.rows("select pg_sleep(0.6)");
        throw new Error("The API is slow.");
      },
    });
    const state = await run.waitForFinish();
    expect(hooks).toBe(1);
    expect(state).toMatchObject({
      error: expect.stringMatching(/timeout of 300 ms|25P03/),
      calls: 0,
    });
  });

  test("does not retry an error thrown by beforeCommit itself", async () => {
    const hookError = Object.assign(new Error("The API is down."), { code: "ECONNREFUSED" });
    const run = await startScenario(open, "commit", {
      cutAt: /insert into effects/,
      hook: () => Promise.reject(hookError),
    });
    expect(await run.waitForFinish()).toMatchObject({ status: "failed", calls: 0 });
    expect(run.retries()).toBe(0);
  });
});
