import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { drizzle } from "drizzle-orm/node-postgres";
import * as library from "drizzle-queue";
import { createScheduler } from "drizzle-queue/scheduler";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { bundle } from "../../tools/crash/fleet/bundle.js";
import { BACKLOG_MUTANTS } from "../../tools/crash/mutants/backlog-mutants.js";
import { mutation } from "../../tools/crash/mutants/mutant.js";
import {
  BACKLOG_CASES,
  countQueued,
  createApp,
  fillBacklog,
  type Library,
} from "../features/backlog/backlog-cases.js";
import { buildFolder } from "../support/build-folder.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { createTcpProxy } from "../support/tcp-proxy.js";

vi.setConfig({ testTimeout: 600_000 });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** The statements that a new process sends for three enqueues when the backlog limit is two. */
const STATEMENTS = [
  "begin",
  "enqueue that counts the backlog",
  "unchecked enqueue",
  "rejected enqueue",
  "commit",
];

const POINTS = STATEMENTS.flatMap((statement, place) =>
  (["toServer", "toClient"] as const).flatMap((lost) =>
    ["continues", "is replaced"].map((fate) => ({ statement, place, lost, fate })),
  ),
);

test.each(POINTS)(
  "never exceeds the cap on queued jobs if the connection breaks at $statement ($lost) and the process $fate",
  async ({ statement, place, lost, fate }) => {
    const proxy = await createTcpProxy(fixture.url);
    const client = new pg.Client({ connectionString: proxy.url }).on("error", () => undefined);
    await client.connect();
    // One Drizzle database, whose connection is replaced as in a pool.
    let connection: pg.Client | pg.Pool = client;
    let sent = 0;
    const query = (config: pg.QueryConfig, values: unknown[]) => {
      sent += 1;
      return connection.query(config, values);
    };
    const db = drizzle({ client: { query } as unknown as pg.Client });
    proxy.intercept((_, direction, link) => {
      if (sent <= place || direction !== lost) return "pass";
      link.cut();
      return "drop";
    });
    const app = createApp(library, { jobs: 2 });
    await expect(
      db.transaction((tx) => fillBacklog(() => app.enqueue(tx, "plain", {}))),
    ).rejects.toThrow("Failed query");
    await client.end();
    await proxy.close();
    expect(await countQueued(fixture)).toBe(statement === "commit" && lost === "toClient" ? 2 : 0);

    connection = fixture.pool;
    const next = fate === "continues" ? app : createApp(library, { jobs: 2 });
    await fillBacklog(() => next.enqueueNow(db, "plain", {}));
    expect(await countQueued(fixture)).toBe(2);
  },
);

test("a schedule rejected with BACKLOG_FULL enqueues again once fewer jobs are queued", async () => {
  const queue = createApp(library, { jobs: 1 }, fixture.spy.listener);
  await queue.enqueueNow(fixture.db, "plain", {});
  await using scheduler = createScheduler({
    queue,
    db: fixture.db,
    schedules: { often: { job: "plain", cron: "* * * * * *", payload: {} } },
  });
  await scheduler.start();
  const { error } = await fixture.spy.next("schedule.errored", undefined, 60_000);
  expect(error).toMatchObject({ code: "BACKLOG_FULL" });
  await fixture.rows("delete from queue_jobs");
  await fixture.spy.next("schedule.enqueued", undefined, 60_000);
});

const entryPoint = fileURLToPath(new URL("../../src/index.ts", import.meta.url));

test.each(BACKLOG_MUTANTS)(
  "the tests of the cap on queued jobs detect an injected bug: $name",
  async (mutant) => {
    const { name, shownBy } = mutant;
    const file = join(buildFolder("backlog"), `${name.replaceAll(" ", "-")}.mjs`);
    const faulty: Library = await import(await bundle(entryPoint, file, [mutation(mutant)]));
    // Freeze the clock: on a slow machine the cached backlog size would expire and hide some mutants.
    vi.useFakeTimers({ toFake: ["Date"] });
    onTestFinished(() => void vi.useRealTimers());
    await expect(BACKLOG_CASES[shownBy](faulty, fixture)).rejects.toMatchObject({
      name: "AssertionError",
    });
  },
);
