import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { expect, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DATABASES, DRIVERS } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";

const payload = z.object({ n: z.int() });
const debounce = { cancelsRunning: true } as const;
const queue = createQueue({
  jobs: defineJobs({
    sync: defineJob({ payload, idempotencyKey: () => "ada", keepKey: "while open" }),
    answer: defineJob({ payload, orderingKey: () => "chat", debounce }),
  }),
});

const EXPECTED = { ends: ["done", "done", "cancelled", "done"], errors: [] };

/**
 * Runs a `keepKey` job twice, then replaces a running `cancelsRunning` job. Returns the final
 * statuses and any statement errors.
 */
async function runScenario(db: AppDatabase["db"], throughPooler = false) {
  const spy = createEventSpy();
  const [hasStarted, mayCommit] = [createGate(), createGate()];
  await using worker = createWorker({
    queue,
    db,
    throughPooler,
    pollInterval: { milliseconds: 100 },
    instrumentation: spy.listener,
    handlers: {
      sync: ({ commit }) => commit(() => undefined),
      async answer({ commit }) {
        hasStarted.open();
        await mayCommit.opened;
        await commit(() => undefined);
      },
    },
  });
  await worker.start();
  const ends = [];
  for (const n of [1, 2])
    ends.push(await queue.waitForJob(db, await queue.enqueueNow(db, "sync", { n })));
  const older = await queue.enqueueNow(db, "answer", { n: 1 });
  await hasStarted.opened;
  const newer = await db.transaction((tx) => queue.enqueue(tx, "answer", { n: 2 }));
  mayCommit.open();
  for (const job of [older, newer]) ends.push(await queue.waitForJob(db, job));
  expect(spy.all("job.started").filter(({ jobName }) => jobName === "sync")).toHaveLength(2);
  return { ends: ends.map((end) => end?.status), errors: spy.all("statement.errored") };
}

test.each(DATABASES)(
  "the keepKey and cancelsRunning options work on $driver",
  { timeout: 60_000 },
  async ({ open }) => {
    const { db, close } = await open();
    expect(await runScenario(db)).toEqual(EXPECTED);
    await close();
  },
);

const skipNote = hasPgBouncer()
  ? ""
  : " (skipped: PgBouncer is missing, apt-get install pgbouncer)";

test.skipIf(!hasPgBouncer()).each(DRIVERS)(
  `on $driver keepKey and cancelsRunning work through PgBouncer in transaction mode${skipNote}`,
  async ({ open }) => {
    const fixture = await openFixture();
    const bouncer = await startPgBouncer(fixture.url, 3);
    const app = open(bouncer.url, { max: 4, throughPooler: true });
    expect(await runScenario(app.db, true)).toEqual(EXPECTED);
    await app.close();
    await bouncer.stop();
    await fixture.close();
  },
);
