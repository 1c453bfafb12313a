import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { createTcpProxy, type TcpProxy } from "../../support/tcp-proxy.js";

const queue = createQueue({
  jobs: defineJobs({
    work: defineJob({
      payload: z.object({}),
      lease: { seconds: 1 },
      timeout: null,
      backoff: { seconds: 0 },
    }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (attempt int)");
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

/** The statement at which the app's connection becomes half-open. */
interface HangPoint {
  readonly at: RegExp;
  /** The drivers to which this case does not apply. */
  readonly skipDrivers?: readonly string[];
  /** Whether the statement still reaches the server, so that only its response is lost. */
  readonly reachesServer: boolean;
  /**
   * Expected number of claims. This can exceed the attempt count, because the lease cannot be
   * renewed while the lease check locks the row.
   */
  readonly claims: number;
}

/** Drivers that send the lease check together with COMMIT. */
const PIPELINING_DRIVERS = ["node-postgres"];
const LEASE_CHECK_PATTERN = /lease_version = /;
const HANG_POINTS: Readonly<Record<string, HangPoint>> = {
  "before BEGIN arrives": { at: /\bbegin\b/i, reachesServer: false, claims: 1 },
  "before the write arrives": { at: /insert into effects/, reachesServer: false, claims: 2 },
  "after the write arrives": { at: /insert into effects/, reachesServer: true, claims: 2 },
  "before the lease check arrives": {
    at: LEASE_CHECK_PATTERN,
    skipDrivers: PIPELINING_DRIVERS,
    reachesServer: false,
    claims: 2,
  },
  "after the lease check arrives": {
    at: LEASE_CHECK_PATTERN,
    skipDrivers: PIPELINING_DRIVERS,
    reachesServer: true,
    claims: 2,
  },
  "before COMMIT arrives": { at: /\bcommit\b/i, reachesServer: false, claims: 2 },
  "after COMMIT arrives": { at: /\bcommit\b/i, reachesServer: true, claims: 1 },
};

/** Makes one connection of the app's pool silently drop all traffic in both directions. */
function hangOneConnection(proxy: TcpProxy, { at, reachesServer }: HangPoint): () => boolean {
  const workerConnections = new Set<number>();
  let hasHung = false;
  proxy.intercept((chunk, direction, connection) => {
    const text = chunk.toString("latin1");
    // The worker's dedicated connections send their application_name at startup.
    if (text.includes("drizzle-queue ")) workerConnections.add(connection.id);
    if (
      hasHung ||
      workerConnections.has(connection.id) ||
      direction === "toClient" ||
      !at.test(text)
    )
      return "pass";
    hasHung = true;
    connection.silence();
    return reachesServer ? "pass" : "drop";
  });
  return () => hasHung;
}

const cases = DRIVERS.flatMap(({ driver, open }) =>
  Object.entries(HANG_POINTS)
    .filter(([, { skipDrivers }]) => !skipDrivers?.includes(driver))
    .map(([when, silence]) => ({ driver, open, when, silence })),
);

test.each(cases)(
  "on $driver, a job without a timeout commits once and frees its slot if the connection hangs $when",
  async ({ open, silence }) => {
    const proxy = await createTcpProxy(fixture.url);
    const app = open(proxy.url, { max: 2 });
    const hasHung = hangOneConnection(proxy, silence);
    const worker = createWorker({
      queue,
      db: app.db,
      concurrency: 1,
      pollInterval: { milliseconds: 50 },
      instrumentation: fixture.spy.listener,
      handlers: {
        work: async ({ job, commit }) => {
          await commit(async (tx) => {
            await tx.execute(sql`insert into effects values (${job.attempt})`);
          });
        },
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "work", {});
    await fixture.spy.next("job.done", ({ jobId }) => jobId === id, 25_000);
    expect(hasHung()).toBe(true);
    const job = await fixture.job(id);
    expect(job).toMatchObject({ status: "done", leaseVersion: silence.claims });
    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: job?.attempts }]);
    // The worker's only slot must be free again.
    const next = await queue.enqueueNow(fixture.db, "work", {});
    await fixture.spy.next("job.done", ({ jobId }) => jobId === next.id, 25_000);
    proxy.cut();
    await worker.stop({ gracePeriod: { seconds: 0 } });
    await app.close();
    await proxy.close();
  },
);
