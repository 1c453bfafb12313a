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

async function expectCleanExit(child: WorkerProcess, signal: NodeJS.Signals): Promise<void> {
  child.kill(signal);
  expect(await child.exit, child.stderr()).toEqual({ code: 0, signal: null });
  const types = child.messages.map(({ type }) => type);
  expect(types).toContain("scheduler.stopped");
  expect(types).not.toContain("statement.errored");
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
    await expectCleanExit(child, signal);
  });

  test.each(["alone", "saved end"])(
    "a scheduler keeps its process alive until the pool ends (%s)",
    async (layout) => {
      const child = spawn(layout);
      await child.waitFor("scheduler.started");
      await child.waitFor("schedule.enqueued");
      await child.waitFor("schedule.enqueued");
      await expectCleanExit(child, "SIGTERM");
    },
  );
});
