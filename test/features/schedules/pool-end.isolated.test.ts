import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { spawnWorkerProcess, type WorkerProcess } from "../../support/worker-process.js";
import { openScheduleFixture, type ScheduleFixture } from "./fixture.js";

const SCRIPT = new URL("./pool-end-process.ts", import.meta.url);

let fixture: ScheduleFixture;
beforeAll(async () => {
  fixture = await openScheduleFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const CLEAN_EXIT = { code: 0, signal: null, events: ["scheduler.stopped"] };

async function exitAfter(child: WorkerProcess, signal: NodeJS.Signals): Promise<object> {
  child.kill(signal);
  const exit = await child.exit;
  const types = child.messages.map(({ type }) => type);
  return {
    ...exit,
    events: types.filter((type) => /scheduler.stopped|statement.errored/.test(type)),
  };
}

describe.each([
  ["node-postgres", "pg"],
  ["postgres.js", "postgres"],
])("on %s", (_, driver) => {
  const spawn = (layout: string): WorkerProcess =>
    spawnWorkerProcess(SCRIPT, {
      args: [driver, layout],
      env: { DATABASE_URL: fixture.database.url },
    });

  test.each([
    ["beside the worker", "SIGTERM"],
    ["beside the worker", "SIGINT"],
    ["in the worker", "SIGTERM"],
  ] as const)("a process with schedules %s ends after %s", async (layout, signal) => {
    const child = spawn(layout);
    await child.waitFor("worker.started");
    expect(await exitAfter(child, signal), child.stderr()).toEqual(CLEAN_EXIT);
  });

  test.each(["alone", "saved end"])(
    "a scheduler keeps its process alive until the pool ends (%s)",
    async (layout) => {
      const child = spawn(layout);
      await child.waitFor("scheduler.started");
      await child.waitFor("schedule.enqueued");
      await child.waitFor("schedule.enqueued");
      expect(await exitAfter(child, "SIGTERM"), child.stderr()).toEqual(CLEAN_EXIT);
    },
  );
});
