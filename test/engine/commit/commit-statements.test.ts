import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { isAttemptError } from "drizzle-queue";
import type { BatchHandlerFor } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { bareSql } from "../../support/bare-sql.js";
import type { Fixture } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";
import {
  type CommitHandlers,
  createCommitWorker,
  openCommitFixture,
  queue,
  shortLeaseQueue,
} from "./commit-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openCommitFixture();
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

/** Opens an application pool that records the SQL that it sends. */
function openPool(options: pg.PoolConfig = {}) {
  const sent: string[] = [];
  const pool = new pg.Pool({ connectionString: fixture.url, max: 1, ...options });
  pool.on("connect", (client) => {
    const { _queryQueue: queries = Object(client).queryQueue, connectionParameters } =
      Object(client);
    // Skip the worker's dedicated connections, which also run the pool's connect listeners.
    if (connectionParameters.application_name?.startsWith("drizzle-queue")) return;
    // Observe the driver's queue, because a wrapper of `query` turns pipelining off.
    queries.push = (query: pg.QueryConfig) => {
      sent.push(bareSql(query.text));
      return Array.prototype.push.call(queries, query);
    };
  });
  return { pool, sent, db: drizzle(pool) };
}

/** Runs `count` report jobs sequentially, on a worker that uses `pool`. */
async function run(pool: pg.Pool, count: number, report: NonNullable<CommitHandlers["report"]>) {
  await using worker = createCommitWorker(fixture, { report }, drizzle(pool));
  await worker.start();
  for (let n = 0; n < count; n += 1) {
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: `r${n}` });
    await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  }
}

const EFFECT_SQL = "insert into effects values (1, 1)";
const BEGIN = expect.stringMatching(/^begin isolation level read committed; .*statement_timeout/);
const withCommit = (guard: string) =>
  expect.stringMatching(new RegExp(`; with ${guard} as .*; commit$`));

test("commit adds two round trips to those of its callback, even on a new connection", async () => {
  const { pool, sent } = openPool();
  await run(pool, 2, ({ commit }) => commit((tx) => tx.execute(EFFECT_SQL)));
  await pool.end();
  const each = [BEGIN, EFFECT_SQL, withCommit("done")];
  expect(sent.slice(-6)).toEqual([...each, ...each]);
});

test("commit with a result takes two round trips", async () => {
  const { pool, sent } = openPool();
  const measure: CommitHandlers["measure"] = ({ commit }) => {
    sent.length = 0;
    return commit(() => ({ pages: 1 }));
  };
  {
    await using worker = createCommitWorker(fixture, { measure }, drizzle(pool));
    await worker.start();
    await queue.enqueueNow(fixture.db, "measure", {});
    await fixture.spy.next("job.done");
  }
  await pool.end();
  expect(sent).toEqual([BEGIN, withCommit("done")]);
  expect(await fixture.rows("select result from queue_jobs")).toEqual([{ result: { pages: 1 } }]);
});

test("step.commit adds two round trips and keeps the step's name and value out of the SQL text", async () => {
  const specialChars = 'odd \\\'); "$1" ü😀';
  const [server] = await fixture.rows("show server_version_num");
  // PostgreSQL 19 no longer lets a backslash escape a quote.
  const setting = Number(server?.["server_version_num"]) < 190_000 ? "off" : "on";
  const { pool, sent } = openPool({ options: `-c standard_conforming_strings=${setting}` });
  let received: unknown;
  await run(pool, 1, async ({ step }) => {
    sent.length = 0;
    received = await step.commit(specialChars, (tx) =>
      tx.execute(EFFECT_SQL).then(() => specialChars),
    );
  });
  await pool.end();
  expect(sent).toEqual([BEGIN, EFFECT_SQL, withCommit("locked_job")]);
  expect(sent.join()).not.toContain("odd");
  expect(received).toBe(specialChars);
  expect(await fixture.rows("select name, value from queue_steps")).toEqual([
    { name: specialChars, value: specialChars },
  ]);
});

test("a batch commit adds three round trips and keeps both of its statements prepared", async () => {
  const { pool, sent } = openPool();
  const report: BatchHandlerFor<typeof queue, "report", Fixture["db"]> = {
    batch: { max: 2 },
    run: async ({ commit }) => {
      sent.length = 0;
      await commit((tx) => tx.execute(EFFECT_SQL));
    },
  };
  await run(pool, 2, report as never);
  expect(sent).toEqual([
    BEGIN,
    expect.stringMatching(/^with batch as/),
    EFFECT_SQL,
    withCommit("completed"),
  ]);
  const prepared = await pool.query("select from pg_prepared_statements where name ~ '_batch_'");
  await pool.end();
  expect(prepared.rowCount).toBe(2);
});

test("commit fails with the error of a client wrapper that rejects the query", async () => {
  const { pool } = openPool();
  const circuitError = new Error("The circuit is open.");
  pool.on("connect", (client) => {
    const query = client.query.bind(client) as (...received: unknown[]) => unknown;
    const guarded = (config: { text?: string }, ...args: never[]) =>
      config.text === "commit" ? Promise.reject(circuitError) : query(config, ...args);
    Object.assign(client, { query: guarded });
  });
  let thrown: unknown;
  const report: CommitHandlers["report"] = ({ commit }) =>
    commit((tx) => tx.execute(EFFECT_SQL)).catch((error: unknown) => {
      thrown = error;
      throw error;
    });
  {
    await using worker = createCommitWorker(fixture, { report }, drizzle(pool));
    await worker.start();
    await queue.enqueueNow(fixture.db, "report", { reportId: "r" });
    // Drizzle 0.43 does not wrap the driver's error.
    await expect.poll(() => Object(thrown).cause ?? thrown).toBe(circuitError);
  }
  await pool.end();
  expect(await fixture.rows("select from effects")).toEqual([]);
});

test.runIf("pipeline" in new pg.Client())(
  "sends COMMIT as a separate statement if the client is in pipeline mode",
  async () => {
    const { pool, sent } = openPool({ pipeline: true } as pg.PoolConfig);
    await run(pool, 1, ({ commit }) => commit((tx) => tx.execute(EFFECT_SQL)));
    await pool.end();
    expect(sent.slice(-2)).toEqual([expect.stringMatching(/^with done as/), "commit"]);
    expect(await fixture.rows("select from effects")).toHaveLength(1);
  },
);

test.each([
  ["LEASE_LOST", "lease_version = lease_version + 1"],
  ["JOB_CANCELLED", "cancel_requested_at = now()"],
])("step.commit writes nothing if it fails with %s", async (code, change) => {
  let thrown: unknown;
  const report: CommitHandlers["report"] = async ({ step, signal }) => {
    signal.addEventListener("abort", () => {
      thrown = signal.reason;
    });
    await step
      .commit("write", (tx) =>
        tx.execute(EFFECT_SQL).then(() => fixture.rows(`update queue_jobs set ${change}`)),
      )
      .catch((error: unknown) => {
        thrown = error;
      });
  };
  {
    await using worker = createCommitWorker(fixture, { report });
    await worker.start();
    await queue.enqueueNow(fixture.db, "report", { reportId: "r" }, { maxAttempts: 1 });
    await expect.poll(() => thrown).toMatchObject({ code });
  }
  expect(
    await fixture.rows("select from effects union all select from queue_steps where kind = 'step'"),
  ).toEqual([]);
});

test("step.commit returns the stored value in the same run if the COMMIT response is lost", async () => {
  const proxy = await createTcpProxy(fixture.url);
  let commitConnectionId: number | undefined;
  proxy.intercept((chunk, direction, connection) => {
    if (direction === "toServer" && chunk.includes("\0commit\0"))
      commitConnectionId ??= connection.id;
    if (direction === "toServer" || connection.id !== commitConnectionId) return "pass";
    connection.cut();
    return "drop";
  });
  const { pool } = openPool({ connectionString: proxy.url });
  pool.on("connect", (client) => client.on("error", () => undefined));
  const received: string[] = [];
  await run(pool, 1, async ({ step }) => {
    received.push("run");
    const value = await step.commit("write", (tx) =>
      tx.execute(EFFECT_SQL).then(() => ({ long: 1, a: 2 })),
    );
    received.push(JSON.stringify(value));
  });
  await pool.end();
  await proxy.close();
  expect(commitConnectionId).toBeDefined();
  expect(received).toEqual(["run", '{"a":2,"long":1}']);
  expect(await fixture.rows("select from effects")).toHaveLength(1);
});

test("commit keeps each session's own timeouts if they are shorter than the lease", async () => {
  const limits: unknown[] = [];
  const poolOptions = {
    max: 2,
    statement_timeout: 9_000,
    idle_in_transaction_session_timeout: 90_000,
  };
  const { pool } = openPool(poolOptions);
  const report: CommitHandlers["report"] = async ({ commit }) => {
    // Give one of the two sessions a different timeout.
    const other = await pool.connect();
    await other.query("set statement_timeout = '1min'");
    await commit(async (tx) => {
      const settings = sql`select current_setting('statement_timeout') as statement,
        current_setting('statement_timeout')::interval <= '30 seconds'
        and current_setting('idle_in_transaction_session_timeout')::interval <= '30 seconds' as fits`;
      limits.push((await tx.execute(settings)).rows[0]);
    });
    other.release();
  };
  await run(pool, 4, report);
  const { rows } = await pool.query("show statement_timeout");
  await pool.end();
  // The lease lasts 30 seconds, so commit lowers the longer timeouts.
  expect(limits).toContainEqual({ statement: "9s", fits: true });
  expect(limits).not.toContainEqual(expect.objectContaining({ fits: false }));
  expect(["9s", "1min"]).toContain(rows[0]?.statement_timeout);
});

test("commit throws ALREADY_PROCESSED if the idempotency key is recorded while its callback runs", async () => {
  const errors: unknown[] = [];
  const { pool } = openPool();
  await run(pool, 2, async ({ job, payload, commit }) => {
    if (payload.reportId === "r0" || job.attempt > 1) return commit(() => undefined);
    const key =
      "insert into queue_processed_keys (name, idempotency_key, job_id) values ('report', 'r1', 0)";
    const commitPromise = commit(async (tx) => {
      await tx.execute(sql`insert into effects values (${job.id}, 1)`);
      await fixture.rows(key);
    });
    await commitPromise.catch((error: unknown) => errors.push(error));
    return commitPromise;
  });
  await pool.end();
  expect(errors.map((error) => isAttemptError(error, "ALREADY_PROCESSED"))).toEqual([true]);
  expect(await fixture.rows("select * from effects")).toEqual([]);
});

test.each(["hides a COMMIT that was never sent", "joins an enclosing transaction"])(
  "step.commit does not resolve while its transaction is open, if a wrapper %s",
  async (wrapper) => {
    const { pool, db } = openPool();
    const client = await pool.connect();
    client.on("error", () => undefined);
    await client.query("begin");
    Object(db).transaction = async (work: (tx: unknown) => Promise<unknown>) => {
      const result = await work(drizzle(client));
      if (wrapper.startsWith("hides"))
        Object(client).query = () => Promise.reject(new Error("Connection terminated"));
      return result;
    };
    let hasResolved = false;
    let hasEnded = false;
    const report: CommitHandlers["report"] = async ({ step }) => {
      try {
        await step.commit("write", (tx) => tx.execute(EFFECT_SQL));
        hasResolved = true;
      } finally {
        if (!hasEnded) client.release(true);
        hasEnded = true;
      }
    };
    {
      // The worker waits for the open transaction until the lease ends.
      await using worker = createCommitWorker(fixture, { report }, db, shortLeaseQueue);
      await worker.start();
      await queue.enqueueNow(fixture.db, "report", { reportId: "r" }, { maxAttempts: 1 });
      // The job fails, or is released if the worker first notices that the lease has ended.
      await waitUntil("the step has ended", () => hasEnded);
    }
    await pool.end();
    expect([hasResolved, await fixture.rows("select from effects")]).toEqual([false, []]);
  },
);
