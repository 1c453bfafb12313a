/** The previous release and the source continue the waits that the other has stored. */
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import {
  createWaitingApp,
  lengthenRun,
  passMinutes,
  WITHIN_AN_HOUR,
} from "../admin/alarms/waiting-app.js";
import { openFixture } from "../support/fixture.js";
import { currentRelease, importRelease, PREVIOUS_VERSION } from "./releases.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const current = createWaitingApp(currentRelease, db);
const previous = createWaitingApp(await importRelease(PREVIOUS_VERSION), db);
const pass = (minutes: number) => passMinutes(fixture, minutes);

describe(`after a rollback to ${PREVIOUS_VERSION}`, () => {
  const requeue = async (id: number): Promise<void> => {
    await previous.admin.cancel(db, id);
    await previous.admin.requeue(db, id, { keepTime: false });
  };

  test.each<[string, number, (id: number) => Promise<void>]>([
    ["a sleep", 70, () => previous.sleep(5).then(() => pass(5))],
    ["a requeue", 70, requeue],
    ["a requeue during a snooze", 500, requeue],
  ])("%s ends the age that the source has stored", async (_, snoozeMinutes, startAnew) => {
    const id = await current.enqueue();
    await current.snooze(snoozeMinutes);
    await pass(70);
    expect(await current.listTexts(WITHIN_AN_HOUR)).toHaveLength(1);
    await startAnew(id);
    for (const run of [
      () => previous.snooze(5),
      () => previous.retry(),
      () => current.handBack(),
      () => current.snooze(5),
    ]) {
      expect(await current.listTexts(WITHIN_AN_HOUR)).toEqual([]);
      await run();
      await pass(5);
    }
    expect(await current.listTexts(WITHIN_AN_HOUR)).toEqual([]);
    await pass(60);
    expect(await current.listTexts(WITHIN_AN_HOUR)).toHaveLength(1);
  });

  test("runNow ends a snooze, and the job is late if no worker takes it", async () => {
    const id = await current.enqueue();
    await current.snooze(500);
    await previous.admin.runNow(db, id);
    await pass(20);
    expect(await current.listTexts()).toEqual([expect.stringContaining("has waited 20 min")]);
  });

  test("a job that is handed back waits from that moment", async () => {
    await current.enqueue();
    await current.handBack();
    await pass(60);
    await previous.handBack();
    await lengthenRun(fixture, 40);
    expect(await current.listTexts()).toEqual([]);
    await pass(20);
    expect(await current.listTexts()).toEqual([expect.stringContaining("has waited 20 min")]);
  });
});

test.each([
  ["the source", PREVIOUS_VERSION, current, previous],
  [PREVIOUS_VERSION, "the source", previous, current],
])("a job that %s kept cutting off is not late after a step in %s", async (_, __, first, next) => {
  await first.enqueue();
  for (let calls = 0; calls < 2; calls += 1) {
    await first.cutOff();
    await pass(10);
  }
  expect(await first.listTexts()).toHaveLength(1);
  await next.cutOff("fetch");
  expect([await first.listTexts(), await next.listTexts()]).toEqual([[], []]);
  expect(await first.cutOff()).not.toHaveProperty("advice");
  expect([await first.listTexts(), await next.listTexts()]).toEqual([[], []]);
});

test(`the source continues the wait of a job that ${PREVIOUS_VERSION} cut off`, async () => {
  await previous.enqueue();
  await previous.cutOff();
  await pass(20);
  expect(await current.cutOff()).toMatchObject({ advice: [expect.any(String)] });
  expect(await current.listTexts()).toEqual([expect.stringContaining("has waited 20 min")]);
});
