import { join } from "node:path";
import { pathToFileURL } from "node:url";
import postgres from "postgres";
import { afterAll, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { runCommand } from "../../cli/command-line.js";
import { IS_POSTGRES_JS_3 } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { installFixture } from "../../support/matrix/install-fixture.js";
import { drizzle } from "../../support/matrix/postgres-js-drizzle.js";

const folder = installFixture("test/support/matrix/postgres-js-3.4.12");
const file = pathToFileURL(join(folder, "node_modules/postgres/src/index.js")).href;
const { default: postgres34 } = (await import(file)) as { default: typeof postgres };

const fixture = await openFixture();
const warn = vi.spyOn(console, "warn").mockImplementation(() => undefined);
const ONE_WARNING = [[expect.stringContaining("max_pipeline")]];
// The warning is printed once per process, so each test imports the package again.
beforeEach(() => {
  vi.resetModules();
  warn.mockClear();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

async function createApp(driver: typeof postgres, options: object) {
  const { createQueue, defineJob } = await import("drizzle-queue");
  const client = driver(fixture.url, { max: 2, onnotice: () => undefined, ...options });
  onTestFinished(() => client.end({ timeout: 0 }));
  const queue = createQueue({ jobs: { note: defineJob({ payload: z.number() }) } });
  return { queue, db: drizzle({ client }) };
}

type App = Awaited<ReturnType<typeof createApp>>;
const handlers = { note: () => undefined };

const USES: Record<string, (app: App) => Promise<unknown>> = {
  enqueueNow: ({ queue, db }) => queue.enqueueNow(db, "note", 1),
  admin: async ({ queue, db }) =>
    (await import("drizzle-queue/admin")).createAdmin({ queue }).getJob(db, 1),
  worker: async (app) =>
    (await import("../../../src/worker/index.js")).createWorker({ ...app, handlers }),
  drain: async (app) =>
    (await import("drizzle-queue/drain")).createDrain({
      ...app,
      handlers,
      maxDuration: { minutes: 1 },
    }),
  scheduler: async (app) =>
    (await import("../../../src/scheduler/index.js")).createScheduler({
      ...app,
      userSchedules: true,
    }),
};

test.for(Object.entries(USES))(
  "%s warns once of a lowered max_pipeline on postgres.js 3.4",
  async ([, use]) => {
    const app = await createApp(postgres34, { max_pipeline: 1 });
    await use(app);
    await use(app);
    expect(warn.mock.calls).toEqual(ONE_WARNING);
  },
);

test.for([
  ["3.4", postgres34, { max_pipeline: 0 }, true],
  ["3.4", postgres34, { max_pipeline: 10 }, true],
  ["3.4", postgres34, {}, false],
  ["as installed", postgres, { max_pipeline: 1 }, IS_POSTGRES_JS_3],
] as const)(
  "the warning depends on the version and options of postgres.js: $0, $2",
  async ([, driver, options, warns]) => {
    const { queue, db } = await createApp(driver, options);
    await queue.enqueueNow(db, "note", 1);
    expect(warn.mock.calls).toEqual(warns ? ONE_WARNING : []);
  },
);

// If the first case fails on a newer 3.4, the driver is fixed, and the docs should say so.
test.for([
  { options: { max_pipeline: 1 }, transaction: "rejected", stored: 0 },
  { options: {}, transaction: "fulfilled", stored: 1 },
])(
  "a busy postgres.js 3.4 pool with $options stores $stored of 1 acknowledged jobs",
  async ({ options, transaction, stored }) => {
    const { queue, db } = await createApp(postgres34, options);
    const occupy = () => [1, 2].map(() => db.$client.unsafe("select 1").execute());
    await Promise.all(occupy());
    const results = await Promise.allSettled([
      ...occupy(),
      ...[1, 2].map(() => db.transaction(async () => {})),
    ]);
    await queue.enqueueNow(db, "note", 1);
    expect(results.at(-1)?.status).toBe(transaction);
    expect(await fixture.rows("select from queue_jobs")).toHaveLength(stored);
  },
);

test.for([0, 1])(
  "a worker's own postgres.js connections commit their transactions with max_pipeline: %i",
  async (max_pipeline) => {
    const app = await createApp(postgres34, { max_pipeline });
    const items = Array.from({ length: 100 }, (_, payload) => ({ name: "note" as const, payload }));
    await fixture.db.transaction((tx) => app.queue.enqueueMany(tx, items));
    const { createWorker } = await import("../../../src/worker/index.js");
    await using worker = createWorker({ ...app, handlers, throughPooler: true });
    await worker.start();
    await expect
      .poll(() => fixture.rows("select from queue_jobs where status = 'done'"))
      .toHaveLength(100);
  },
);

test("doctor warns of a lowered max_pipeline in the URL, and does not use it on postgres.js 3.4", async () => {
  const preload = new URL("../../support/matrix/replace-postgres-js.js", import.meta.url);
  vi.stubEnv("POSTGRES_JS", new URL("..", file).href);
  vi.stubEnv("NODE_OPTIONS", `--import=${preload.href}`);
  onTestFinished(() => void vi.unstubAllEnvs());
  const url = new URL(fixture.url);
  url.searchParams.set("max_pipeline", "0");
  const result = await runCommand(["doctor"], { databaseUrl: url.href, without: ["pg"] });
  expect(result).toMatchObject({
    output: expect.stringContaining("PostgreSQL"),
    errors: expect.stringContaining("max_pipeline"),
  });
});
