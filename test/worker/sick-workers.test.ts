import { sql } from "drizzle-orm";
import { describe, expect, onTestFinished, test } from "vitest";
import { DRIVERS } from "../support/drivers.js";
import { createGate } from "../support/fixture.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { createSkippableClock, withPatientShutdown } from "../support/timing.js";
import { waitUntil } from "../support/wait-until.js";
import { eachDoneOnce, KINDS, LONG_LEASE, LONG_LEASE_MS, openApp } from "./sick-app.js";

const TRANSACTIONS = KINDS.slice(0, 4);

test.for(DRIVERS)("steps aside while its password is rejected, on $driver", async ({ open }) => {
  const app = await openApp();
  const { worker, spy } = await app.startWorker(open(app.url));
  await app.fixture.rows(`alter role ${app.role} password 'new'`);
  await app.enqueue(KINDS);
  expect(await spy.next("pool.unavailable")).toMatchObject({ error: { code: "28P01" } });
  await app.enqueue(["commit"]);
  for (const { jobId } of spy.all("job.started"))
    await spy.next("job.released", (event) => event.jobId === jobId);
  expect(await app.jobs()).toEqual(Array(7).fill({ status: "queued", attempts: 0, error: null }));
  expect(spy.all("job.started")).toHaveLength(KINDS.length);
  // The new job has been due for a lease. Only a claim that was already in flight may have taken it.
  expect(spy.all("job.claimed").filter(({ jobId }) => jobId === 7).length).toBeLessThanOrEqual(1);
  expect(worker.health()).toMatchObject({
    isAlive: true,
    isReady: false,
    problem: expect.stringContaining("cannot begin a transaction"),
  });

  await app.fixture.rows(`alter role ${app.role} password 'old'`);
  await spy.next("pool.available");
  expect(await app.outcome()).toMatchObject(eachDoneOnce(7));
  expect(worker.health().isReady).toBe(true);
});

test.for(DRIVERS)("hands its jobs over if BEGIN gets no response, on $driver", async ({ open }) => {
  const app = await openApp(LONG_LEASE);
  const proxy = await createTcpProxy(app.url);
  const { spy } = await app.startWorker(open(proxy.url));
  onTestFinished(() => proxy.close());
  proxy.intercept((chunk) => (/\bbegin\b/i.test(chunk.toString("latin1")) ? "drop" : "pass"));
  await app.enqueue(TRANSACTIONS);
  for (const _ of TRANSACTIONS) await spy.next("job.started");
  const isReleased = () => spy.all("job.released").length >= TRANSACTIONS.length;
  await createSkippableClock(spy).passLeases(Infinity, LONG_LEASE_MS, isReleased);
  await app.startWorker(open(app.url));
  expect(await app.outcome()).toMatchObject(eachDoneOnce(TRANSACTIONS.length));
  expect(spy.all("pool.unavailable")).toMatchObject([
    {
      error: { message: expect.stringContaining("No transaction could begin within 36000000 ms") },
    },
  ]);
});

test.for(DRIVERS)("renews leases without a free connection slot, on $driver", async ({ open }) => {
  const app = await openApp();
  const gate = createGate();
  const { spy } = await app.startWorker(open(app.url), { aroundCommit: () => gate.opened });
  await app.fixture.rows(`alter role ${app.role} connection limit 0`);
  await app.enqueue(["commit"]);
  await waitUntil("a renewal", () => spy.all().some(({ type }) => type.startsWith("lease")));
  gate.open();
  expect(spy.all("lease.lost")).toEqual([]);
  expect(await app.finishedJobs()).toMatchObject([{ status: "done", attempts: 1 }]);
});

test.for(DRIVERS)("a full disk uses no attempt, on $driver", async ({ open }) => {
  const app = await openApp();
  let isFull = true;
  const { spy } = await app.startWorker(open(app.url), {
    inCommit: async (tx) => isFull && tx.execute(sql`do $$ begin raise disk_full; end $$`),
  });
  await app.enqueue(TRANSACTIONS);
  for (const _ of TRANSACTIONS) await spy.next("attempt.errored");
  isFull = false;
  await app.fixture.rows("update queue_jobs set available_at = now() where status = 'queued'");
  expect(await app.outcome()).toMatchObject(eachDoneOnce(TRANSACTIONS.length));
});

test.for(DRIVERS)(
  "a shortage of connection slots is excused ten times, on $driver",
  async ({ open }) => {
    const app = await openApp();
    await app.enqueue(["commit", "commit"]);
    await app.fixture.rows("update queue_jobs set lease_version = 10 where id = 2");
    const refusal = Object.assign(new Error("too many connections"), { code: "53300" });
    const { spy } = await app.startWorker(open(app.url), {
      inCommit: () => Promise.reject(refusal),
    });
    expect(await spy.next("attempt.errored")).toMatchObject({ jobId: 1 });
    expect(await spy.next("job.failed")).toMatchObject({ jobId: 2 });
    expect(spy.all("pool.unavailable")).toEqual([]);
  },
);

test.for(["53300", "53100", "25006"])(
  "%s outside our transaction uses an attempt",
  async (code) => {
    const app = await openApp();
    const aroundCommit = () => Promise.reject(Object.assign(new Error("Elsewhere."), { code }));
    const { spy } = await app.startWorker(
      { db: app.fixture.db as never, async close() {} },
      { aroundCommit },
    );
    await app.enqueue(["commit"]);
    expect(await app.finishedJobs()).toMatchObject([{ status: "failed" }]);
    expect(spy.all("job.started")).toHaveLength(1);
  },
);

describe.for(DRIVERS)("while the app keeps its pool busy, on $driver", ({ open }) => {
  async function waitToCommit(maxAttempts: number) {
    const app = await openApp(LONG_LEASE);
    const pool = open(app.url, { max: 1 });
    const { worker, spy } = await app.startWorker(pool);
    const [held, freed] = [createGate(), createGate()];
    const holding = pool.db.transaction(() => {
      held.open();
      return freed.opened;
    });
    const free = () => {
      freed.open();
      return holding;
    };
    onTestFinished(free);
    await held.opened;
    await app.enqueue(["commit"], maxAttempts);
    await spy.next("job.started");
    return { app, worker, spy, free };
  }

  test("the worker warns, stays ready, starts nothing and repeats nothing", async () => {
    const { app, worker, spy, free } = await waitToCommit(10);
    const clock = createSkippableClock(spy);
    await clock.passLeases(1.5, LONG_LEASE_MS);
    await spy.next("pool.busy");
    await app.enqueue(["commit"]);
    await clock.passLeases(1.5, LONG_LEASE_MS);
    expect([spy.all("job.started").length, worker.health().problem]).toEqual([1, null]);
    await free();
    expect(await app.outcome()).toMatchObject(eachDoneOnce(2));
    expect([spy.all("job.started").length, spy.all("pool.busy").length]).toEqual([2, 1]);
  });

  test.for([
    [1, "failed"],
    [2, "queued"],
  ] as const)("a shutdown leaves a job of %i attempts %s", async ([maxAttempts, status]) => {
    const { app, worker } = await waitToCommit(maxAttempts);
    await withPatientShutdown(() => worker.stop({ gracePeriod: { seconds: 0 } }));
    expect(await app.jobs()).toMatchObject([{ status }]);
  });
});

test.for(DRIVERS)("another database's refusal uses an attempt, on $driver", async ({ open }) => {
  const app = await openApp();
  const other = open(app.url.replace(":old@", ":wrong@"));
  onTestFinished(() => other.close());
  const aroundCommit = () => other.db.execute(sql`select 1`);
  const { spy } = await app.startWorker(open(app.url), { aroundCommit });
  await app.enqueue(["commit"]);
  expect(await app.finishedJobs()).toMatchObject([{ status: "failed", attempts: 1 }]);
  expect(spy.all("pool.unavailable")).toEqual([]);
});

test.for(DRIVERS)("names a query on db inside commit, on $driver", async ({ driver, open }) => {
  // Drizzle's own driver refuses the query itself.
  const advice =
    driver === "drizzle-orm/postgres"
      ? "INSIDE its own transaction()"
      : "query with tx instead of db";
  const app = await openApp();
  const pool = open(app.url, { max: 1 });
  await app.startWorker(pool, { inCommit: () => pool.db.execute(sql`select 1`) });
  await app.enqueue(["commit"]);
  expect(await app.finishedJobs()).toMatchObject([
    { status: "failed", error: expect.stringContaining(advice) },
  ]);
});
