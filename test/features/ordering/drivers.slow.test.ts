import { createWorker } from "drizzle-queue/worker";
import { expect, test } from "vitest";
import { type AppDatabase, DATABASES, DRIVERS } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { openFixture } from "../../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { createRunLog, queue } from "./fixture.js";

const JOB_NUMBERS = Array.from({ length: 10 }, (_, n) => n);

const EXPECTED = { a: JOB_NUMBERS, b: JOB_NUMBERS, overlaps: [], errors: [] };

/** Runs jobs from both `enqueue` and `enqueueMany`. Returns the run order, overlaps and errors. */
async function runScenario(db: AppDatabase["db"], throughPooler = false) {
  const spy = createEventSpy();
  const log = createRunLog();
  await using worker = createWorker({
    queue,
    db,
    throughPooler,
    pollInterval: { milliseconds: 100 },
    instrumentation: spy.listener,
    handlers: log.handlers,
  });
  await worker.start();
  for (const n of JOB_NUMBERS)
    await db.transaction((tx) => queue.enqueue(tx, "note", { account: "a", n }));
  const items = JOB_NUMBERS.map((n) => ({ name: "move" as const, payload: { account: "b", n } }));
  await db.transaction((tx) => queue.enqueueMany(tx, items));
  for (let done = 0; done < 20; done += 1) await spy.next("job.done", undefined, 10_000);
  return {
    a: log.startedFor("a"),
    b: log.startedFor("b"),
    overlaps: log.overlaps,
    errors: spy.all("statement.errored"),
  };
}

test.each(DATABASES)(
  "on $driver the jobs of a key keep their order",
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
  `on $driver the jobs of a key keep their order through PgBouncer in transaction mode${skipNote}`,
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
