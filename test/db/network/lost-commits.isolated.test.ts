import { sql } from "drizzle-orm";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS, type DriverUnderTest } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import type { PostgresServer } from "../../support/postgres-server.js";
import { startPostgresServer } from "../../support/postgres-server.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";

const CALLERS = ["commit", "batch", "step", "parent"] as const;
type Caller = (typeof CALLERS)[number];

const payload = z.object({});
const job = defineJob({ payload, backoff: { seconds: 0 } });
const child = defineJob({ payload, idempotencyKey: () => "only" });
const queue = createQueue({ jobs: { commit: job, batch: job, step: job, parent: job, child } });

let server: PostgresServer;
let fixture: Fixture;
beforeAll(async () => {
  // Keep an open transaction's WAL in memory, so that a crash forgets its id.
  server = await startPostgresServer({ settings: { wal_writer_delay: "10s", autovacuum: "off" } });
  fixture = await openFixture(server.url);
  await fixture.rows(`
    create table effects (call int);
    create function hold() returns trigger language plpgsql as $$ begin perform pg_advisory_xact_lock_shared(1); return null; end $$;
    create constraint trigger hold after insert on effects initially deferred for each row execute function hold();
    create constraint trigger hold after insert on queue_jobs initially deferred for each row when (new.name = 'child') execute function hold();
    create role app_worker login password 'worker';
    grant select, insert, update, delete on all tables in schema public to app_worker;
    grant usage on sequence queue_jobs_id_seq to app_worker`);
});
beforeEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from effects");
});
afterAll(async () => {
  await fixture.close();
  await server.dispose();
});

const waitForBackend = (condition: string) =>
  waitUntil(
    condition,
    async () => (await fixture.rows(`select from pg_stat_activity where ${condition}`)).length > 0,
  );

/** Runs a job under a restricted role with `done: 0`, until its first COMMIT waits on the server. */
async function startHeldCommit(
  open: DriverUnderTest["open"],
  caller: Caller,
  throughPooler = false,
) {
  const gate = new pg.Client(fixture.url).on("error", () => undefined);
  await gate.connect();
  await gate.query("select pg_advisory_lock(1)");
  const { href } = Object.assign(new URL(fixture.url), {
    username: "app_worker",
    password: "worker",
  });
  const pooler = throughPooler ? await startPgBouncer(href, 6) : undefined;
  const proxy = await createTcpProxy(pooler?.url ?? href);
  const app = open(proxy.url, { throughPooler });
  const spy = createEventSpy();
  const resolved: unknown[] = [];
  let calls = 0;
  const write = async (tx: TxOf<AppDatabase["db"]>): Promise<number> => {
    calls += 1;
    await tx.execute(sql`insert into effects values (${calls})`);
    return calls;
  };
  const worker = createWorker({
    queue,
    db: app.db,
    retention: { done: 0 },
    pollInterval: { milliseconds: 50 },
    instrumentation: spy.listener,
    handlers: {
      commit: async ({ commit }) => void resolved.push(await commit(write)),
      batch: {
        batch: { max: 2 },
        run: async ({ commit }) => void resolved.push(await commit(write)),
      },
      step: async ({ step }) => void resolved.push(await step.commit("write", write)),
      parent: async ({ step }) => void (await step.job("child", {})),
      child: async ({ commit }) => void resolved.push(await commit(write)),
    },
  });
  onTestFinished(async () => {
    await gate.end();
    await worker.stop({ gracePeriod: { seconds: 0 } });
    await app.close();
    await proxy.close();
    await pooler?.stop();
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, caller as "commit", {});
  await waitForBackend("wait_event = 'advisory'");
  return {
    proxy,
    resolved,
    release: () => gate.query("select pg_advisory_unlock(1)"),
    async finish() {
      await spy.next("job.done", ({ jobId }) => jobId === id);
      const rows = await fixture.rows<{ call: number }>("select call from effects");
      return {
        resolved,
        written: rows.map(({ call }) => call),
        retries: spy.all("attempt.errored").length,
      };
    },
  };
}

describe.for(DRIVERS)("a COMMIT without a response on $driver", ({ open }) => {
  describe.for(CALLERS)("of kind $0", (caller) => {
    test.for(hasPgBouncer() ? [false, true] : [false])(
      "resolves if it succeeds later (pooler: %s)",
      async (throughPooler) => {
        const run = await startHeldCommit(open, caller, throughPooler);
        let hasAsked = false;
        run.proxy.intercept((chunk) => {
          hasAsked ||= chunk.includes("is_idle");
          return "pass";
        });
        run.proxy.cut();
        await waitUntil("the worker has asked for the outcome", () => hasAsked);
        await run.release();
        expect(await run.finish()).toEqual({ resolved: [1], written: [1], retries: 0 });
      },
    );

    test("rejects if the server crashes and other transactions commit", async () => {
      const run = await startHeldCommit(open, caller);
      run.proxy.refuse();
      await server.restart("immediate");
      await fixture.rows(
        "do $$ begin for n in 1..50 loop perform pg_current_xact_id(); commit; end loop; end $$",
      );
      run.proxy.resume();
      const call = caller === "parent" ? 1 : 2;
      expect(await run.finish()).toEqual({ resolved: [call], written: [call], retries: call - 1 });
    });
  });

  test("does not resolve before a synchronous standby has the commit", async () => {
    const requireStandby = async (name: string): Promise<void> => {
      await fixture.rows(`alter system set synchronous_standby_names = '${name}'`);
      await fixture.rows("select pg_reload_conf()");
    };
    const run = await startHeldCommit(open, "step");
    onTestFinished(() => requireStandby(""));
    run.proxy.refuse();
    run.proxy.cut();
    await run.release();
    await waitUntil(
      "the commit is visible",
      async () => (await fixture.rows("select from effects")).length > 0,
    );
    await requireStandby("absent");
    await server.restart("immediate");
    run.proxy.resume();
    await waitForBackend(
      "wait_event = 'SyncRep' and query like '/* drizzle-queue:read_evidence %'",
    );
    expect(run.resolved).toEqual([]);
    await requireStandby("");
    expect(await run.finish()).toEqual({ resolved: [1], written: [1], retries: 0 });
  });
});
