import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { createTcpProxy, type TcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

const jobs = defineJobs({ work: defineJob({ payload: z.object({}) }) });
const unlimitedQueue = createQueue({ jobs });
const limitedQueue = createQueue({ jobs, limits: { default: { running: 1 } } });

const DONE_ON_FIRST_ATTEMPT = { status: "done", attempts: 1, errors: [] };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/**
 * Makes the connection that sends the first claim silently drop all traffic from then on.
 *
 * @returns That connection's role. A claim uses `listen` if `main` happens to be busy.
 */
function hangFirstClaim(proxy: TcpProxy, reachesServer: boolean): Promise<string> {
  const mainConnections = new Set<number>();
  return new Promise((resolve) => {
    proxy.intercept((chunk, direction, connection) => {
      if (direction === "toClient") return "pass";
      // Each connection sends its application_name at startup.
      if (chunk.includes("drizzle-queue main")) mainConnections.add(connection.id);
      if (!chunk.includes("claim_summary")) return "pass";
      proxy.intercept(undefined);
      connection.silence();
      resolve(mainConnections.has(connection.id) ? "main" : "listen");
      return reachesServer ? "pass" : "drop";
    });
  });
}

async function countSessions(role: string): Promise<number> {
  const sessions = await fixture.rows(
    "select from pg_stat_activity where datname = current_database() and application_name = $1",
    [`drizzle-queue ${role}`],
  );
  return sessions.length;
}

/** Runs a worker whose first claim gets no response, and returns the finished job. */
async function loseClaim(queue: typeof unlimitedQueue, reachesServer: boolean, url = fixture.url) {
  const proxy = await createTcpProxy(url);
  const pool = new pg.Pool({ connectionString: proxy.url });
  const { id } = await queue.enqueueNow(fixture.db, "work", {});
  const worker = createWorker({
    queue,
    db: drizzle(pool),
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: { work: () => undefined },
  });
  const [role] = await Promise.all([hangFirstClaim(proxy, reachesServer), worker.start()]);
  const lost = await fixture.spy.next("connection.lost", undefined, 15_000);
  expect(lost).toMatchObject({
    role,
    error: {
      message: expect.stringMatching(
        /^No response after \d+ ms, and the server is not running the statement/,
      ),
    },
  });
  const done = await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  // If the lost claim reached the server, it took the first lease.
  expect(done.leaseVersion).toBe(reachesServer ? 2 : 1);
  await fixture.spy.next("connection.restored");
  expect(fixture.spy.all("connection.lost")).toHaveLength(1);
  // Otherwise a statement that is delayed in the network could still run.
  await waitUntil("the lost session is terminated", async () => (await countSessions(role)) === 1);
  proxy.cut();
  await worker.stop({ gracePeriod: { seconds: 0 } });
  await pool.end();
  await proxy.close();
  return fixture.job(id);
}

// Not tested on postgres.js, which does not expose its sockets and so relies on the deadline.
test.each([true, false])(
  "a job runs on its first attempt even if the query that claims it gets no response (reached the server: %s)",
  async (reachesServer) => {
    expect(await loseClaim(unlimitedQueue, reachesServer)).toMatchObject(DONE_ON_FIRST_ATTEMPT);
  },
);

test("a worker recovers from a lost claim response even if its database URL sets a role and application_name", async () => {
  const [login, role] = [`${fixture.name}_login`, `${fixture.name}_role`];
  await fixture.rows(`create role ${role}`);
  await fixture.rows(`create role ${login} login noinherit password 'secret' in role ${role}`);
  await fixture.rows(`grant all on all tables in schema public to ${role}`);
  await fixture.rows(`grant all on all sequences in schema public to ${role}`);
  const url = new URL(`${fixture.url}?application_name=app&options=-c%20role%3D${role}`);
  url.username = login;
  url.password = "secret";
  expect(await loseClaim(unlimitedQueue, true, url.href)).toMatchObject(DONE_ON_FIRST_ATTEMPT);
  await fixture.rows(`drop owned by ${role}`);
  await fixture.rows(`drop role ${login}, ${role}`);
});

test("a claim query that gets no response does not use up the queue's concurrency limit", async () => {
  // Without this row, the first claim would only create it and claim no job.
  await fixture.rows("insert into queue_limits (queue) values ('default')");
  expect(await loseClaim(limitedQueue, true)).toMatchObject(DONE_ON_FIRST_ATTEMPT);
});
