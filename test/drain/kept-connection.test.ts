import { AsyncLocalStorage } from "node:async_hooks";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { timing } from "../../src/base/time.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../support/pgbouncer.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { NEVER_MS, setTiming } from "../support/timing.js";
import { waitUntil } from "../support/wait-until.js";
import { createTestDrain, handlers, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
const { keptConnectionMs } = timing;
// A busy machine must not make a connection look dead.
beforeEach(() => setTiming({ keptConnectionMs: NEVER_MS }));
afterEach(async () => {
  vi.useRealTimers();
  await fixture.clear();
});
afterAll(() => fixture.close());

async function openApp(config: pg.PoolConfig = {}, url = fixture.url) {
  const proxy = await createTcpProxy(url);
  const pool = new pg.Pool({ connectionString: proxy.url, ...config });
  onTestFinished(async () => {
    if (!pool.ending) await pool.end();
    await proxy.close();
  });
  const app = { db: drizzle(pool), spy: fixture.spy };
  const drain = createTestDrain(app, { only: ["note", "chain"] });
  const runJob = async (runner = drain, name: "note" | "chain" = "note") => {
    const { id } = await queue.enqueueNow(fixture.db, name, {});
    await runner.now();
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1 });
  };
  const dedicated = () => proxy.connections.filter((each) => each.isDedicated());
  return {
    ...app,
    proxy,
    pool,
    drain,
    runJob,
    dedicated,
    ids: () => dedicated().map(({ id }) => id),
  };
}

test("calls share one connection, which closes with the pool", async () => {
  const { pool, runJob, ids } = await openApp();
  await runJob();
  const first = ids();
  expect(first).toHaveLength(1);
  await runJob();
  expect(ids()).toEqual(first);
  const ending = pool.end();
  // Its timer and the pool's events would close it too, but only after a platform has frozen us.
  expect([pool.listenerCount("remove"), Object.hasOwn(pool, "end")]).toEqual([0, false]);
  await ending;
  await waitUntil("it is closed", () => ids().length === 0);
});

test("it closes after the pool's idle timeout, even if the app keeps the pool busy", async () => {
  const { pool, runJob, ids } = await openApp({ idleTimeoutMillis: 1_000 });
  const busy = await pool.connect();
  await runJob();
  expect(ids()).toHaveLength(1);
  const keptAtMs = performance.now();
  await waitUntil("it is closed", () => ids().length === 0);
  expect(performance.now() - keptAtMs).toBeLessThan(5_000);
  busy.release();
});

test("it is replaced at the pool's maximum age, with the password of that time", async () => {
  const { user, password, database } = new pg.Client(fixture.url);
  const getPassword = vi.fn<() => string>(() => password ?? "");
  const { pool, proxy, runJob, ids } = await openApp({ maxLifetimeSeconds: 8 });
  const { hostname: host, port } = new URL(proxy.url);
  const address = { connectionString: undefined, host, port: Number(port), user, database };
  Object.assign(pool.options, address, { password: getPassword });
  await runJob();
  const first = ids();
  expect(first).toHaveLength(1);
  getPassword.mockClear();
  vi.useFakeTimers({ toFake: ["Date"], now: Date.now() + 8_000, shouldAdvanceTime: true });
  await runJob();
  await waitUntil("another is kept", () => ids().length === 1 && ids()[0] !== first[0]);
  expect(getPassword).toHaveBeenCalled();
});

test("many drains on one pool keep one connection and one listener", async () => {
  const app = await openApp();
  for (let drains = 0; drains < 3; drains += 1)
    await app.runJob(createTestDrain(app, { only: ["note"] }));
  expect(app.pool.listenerCount("remove")).toBe(1);
  await waitUntil("one is left", () => app.ids().length === 1);
});

test("it carries neither the async context nor the pool's settings of an earlier request", async () => {
  const app = await openApp({ max: 1 });
  const tenants = new AsyncLocalStorage<string>();
  await fixture.rows(`
    create table seen (tenant text, path text);
    create function note_claim() returns trigger language plpgsql as $$ begin
      insert into public.seen values (nullif(current_setting('app.tenant', true), ''), current_setting('search_path'));
      return new;
    end $$;
    create trigger note_claim after update on queue_jobs for each row when (new.status = 'running') execute function note_claim()`);
  onTestFinished(async () => void (await fixture.rows("drop function note_claim cascade")));
  const contexts = new Set<string | undefined>();
  const note = (): void => void contexts.add(tenants.getStore());
  const drain = createTestDrain(app, {
    only: ["note"],
    handlers: { ...handlers, note },
    instrumentation: { event: note },
  });
  const kept = [];
  for (const tenant of ["a", "b"]) {
    await app.db.execute(
      sql`select set_config('app.tenant', ${tenant}, false), set_config('search_path', ${tenant}, false)`,
    );
    await tenants.run(tenant, () => app.runJob(drain));
    kept.push(...app.ids());
  }
  expect(kept).toEqual([kept[0], kept[0]]);
  expect([...contexts]).toEqual([undefined]);
  expect(await fixture.rows("select distinct * from seen")).toEqual([
    { tenant: null, path: '"$user", public' },
  ]);
});

test.runIf(hasPgBouncer())(
  "behind PgBouncer, it leaves no setting on the server's session",
  async () => {
    const bouncer = await startPgBouncer(fixture.url, 1);
    onTestFinished(bouncer.stop);
    const { pool, runJob, ids } = await openApp({}, bouncer.url);
    // PgBouncer itself passes on application_name.
    const readSession = async () =>
      (
        await pool.query(
          "select name, setting from pg_settings where name <> 'application_name' union all select 'locks', count(*)::text from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()",
        )
      ).rows;
    const before = await readSession();
    await runJob();
    await runJob();
    expect(ids()).toHaveLength(1);
    expect(await readSession()).toEqual(before);
  },
);

test.each(["silence", "cut", "close"] as const)(
  "after its %s right after a call, the next call uses another",
  async (fault) => {
    const { runJob, dedicated } = await openApp();
    await runJob();
    expect(dedicated()).toHaveLength(1);
    dedicated()[0]?.[fault]();
    expect(keptConnectionMs).toBeLessThan(1_000);
    timing.keptConnectionMs = keptConnectionMs;
    // A claim would wait for ten seconds, which is all of this call.
    await runJob();
    expect(fixture.spy.all("statement.errored")).toEqual([]);
  },
);

test("a cut at any of its packets uses no attempt, and loses no statistics but those in that packet", async () => {
  const { proxy, runJob, drain } = await openApp();
  const countDone = async () =>
    Number(
      (
        await fixture.rows(
          "select coalesce(sum(done), 0) as n from queue_activity where minutes = 1",
        )
      )[0]?.["n"],
    );
  for (let cutAt = 1, wasCut = true; wasCut; cutAt += 1) {
    proxy.intercept(undefined);
    await runJob();
    await runJob();
    const before = await countDone();
    let packets = 0;
    let lostStatistics = 0;
    wasCut = false;
    proxy.intercept((chunk, direction, connection) => {
      if (!connection.isDedicated() || (packets += 1) !== cutAt) return "pass";
      wasCut = true;
      // The worker cannot know whether that write has arrived, and must not count a job twice.
      if (direction === "toServer" && chunk.includes("add_activity")) lostStatistics = 1;
      connection.cut();
      return "drop";
    });
    await runJob(drain, "chain");
    expect(await countDone(), `cut at packet ${cutAt}`).toBe(before + 1 - lostStatistics);
  }
});
