/** From when the health route counts a job's wait. `compatibility/` mixes two releases. */
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import { currentRelease } from "../../compatibility/releases.js";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { NEVER_MS, setTiming } from "../../support/timing.js";
import { createWaitingApp, lengthenRun, passMinutes, WITHIN_AN_HOUR } from "./waiting-app.js";

const fixture = await openFixture();
beforeEach(() => {
  setTiming({ drainGraceMs: 0, afterAbortMs: NEVER_MS, finalWriteMs: NEVER_MS });
  return fixture.clear();
});
afterAll(() => fixture.close());

const pass = (minutes: number) => passMinutes(fixture, minutes);
const saying = (text: string) => [expect.stringContaining(text)];

describe.each(DRIVERS)("on $driver", ({ open }) => {
  const { db, close } = open(fixture.url);
  afterAll(close);
  const app = createWaitingApp(currentRelease, db);

  describe.each(["report", "batched"] as const)("the job %s", (name) => {
    test.each([
      ["a deploy", () => app.handBack()],
      ["a drain's deadline", () => app.cutOff()],
    ])("waits from the moment when %s ends its long run", async (_, interrupt) => {
      await app.enqueue(name);
      await interrupt();
      await lengthenRun(fixture, 40);
      await pass(10);
      expect(await app.listTexts()).toEqual([]);
      const [backlog] = await app.admin.listBacklogs(db);
      expect(Math.round(Number(backlog?.readyAgeMs) / 60_000)).toBe(10);
      await pass(10);
      expect(await app.listTexts()).toEqual(saying("has waited 20 min for a worker."));
    });

    test.each(["worker", "drain"])(
      "is as old as its first due time, whatever its snoozes in a %s",
      async (runner) => {
        await app.enqueue(name, 4);
        await pass(4 * 60);
        for (const minutes of [1, 1]) {
          await app.snooze(minutes, runner);
          await pass(minutes);
        }
        await app.snooze(120, runner);
        expect(await app.listTexts(WITHIN_AN_HOUR)).toEqual([]);
        await pass(68);
        expect(await app.listTexts(WITHIN_AN_HOUR)).toEqual(
          saying("has snoozed, and is still unfinished after 70 min."),
        );
      },
    );
  });

  test("a job that every call of a drain cuts off is late, until a worker has run it", async () => {
    await app.enqueue();
    for (let calls = 0; calls < 3; calls += 1) {
      await app.cutOff();
      await pass(6);
    }
    expect(await app.listTexts()).toEqual(
      saying("has waited 18 min for a worker. Drains keep running out of time"),
    );
    await app.handBack();
    await lengthenRun(fixture, 40);
    expect(await app.listTexts()).toEqual([]);
  });
});

const { db } = fixture;
const app = createWaitingApp(currentRelease, db);

test("a job that every call claims for a batch, and hands back unstarted, is late", async () => {
  const id = await app.enqueue("batched");
  for (let calls = 0; calls < 3; calls += 1) {
    expect(await app.crowdOut()).toMatchObject({ done: 1, cutOff: 0 });
    await pass(10);
  }
  expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0, leaseVersion: 3 });
  expect(await app.listTexts()).toEqual(saying("Drains keep running out of time"));
});

test("a step that finishes between two aborts starts the wait anew", async () => {
  await app.enqueue();
  for (const step of [undefined, undefined, "fetch", undefined]) {
    await pass(10);
    await app.cutOff(step);
  }
  await pass(10);
  expect(await app.listTexts()).toEqual([]);
});

test("a job that 0.13.0 stored when it handed it back waits from the start of that run", async () => {
  await app.enqueue();
  await pass(60);
  await app.handBack();
  await fixture.rows("update queue_jobs set released_at = null, first_due_at = null");
  await pass(20);
  expect(await app.listTexts()).toEqual(saying("has waited 20 min"));
});

describe("a job that has snoozed for 70 minutes", () => {
  let id: number;
  beforeEach(async () => {
    id = await app.enqueue();
    await app.snooze(70);
    await pass(70);
  });

  test.each<[string, () => Promise<unknown>]>([
    ["a retry", () => app.retry()],
    ["a deploy", () => app.handBack()],
    ["two aborts by a drain", () => app.cutOff().then(() => app.cutOff())],
    ["runNow", () => app.snooze(500).then(() => app.admin.runNow(db, id))],
  ])("keeps its age through %s", async (_, change) => {
    await change();
    expect(await app.listTexts(WITHIN_AN_HOUR)).toEqual(saying("unfinished after 70 min."));
  });

  test("keeps its age while it runs", async () => {
    expect(await app.whileRunning(() => app.listTexts(WITHIN_AN_HOUR))).toEqual(
      saying("unfinished after 70 min. It is running."),
    );
  });

  test.each<[string, () => Promise<unknown>]>([
    ["a sleep", () => app.sleep(5).then(() => pass(5))],
    ["a requeue", () => app.admin.cancel(db, id).then(() => app.admin.requeue(db, id))],
    [
      "a requeue with SQL",
      () => fixture.rows("update queue_jobs set available_at = now(), waits_for = null"),
    ],
  ])("starts anew after %s", async (_, change) => {
    await change();
    await app.snooze(500);
    await pass(50);
    expect(await app.listTexts(WITHIN_AN_HOUR)).toEqual([]);
    await pass(15);
    expect(await app.listTexts(WITHIN_AN_HOUR)).toEqual(saying("unfinished after 65 min."));
  });
});

test("a retry that runNow brings forward waits for a worker from then on", async () => {
  const id = await app.enqueue();
  await app.snooze(500);
  await pass(30);
  await app.admin.runNow(db, id);
  await pass(20);
  expect(await app.listTexts()).toEqual(saying("has waited 20 min"));
});
