import { expect, test } from "vitest";
import { createWakeableTimer } from "../../src/base/time.js";

test("wake() ends the current sleep", async () => {
  const timer = createWakeableTimer();
  const asleep = timer.sleep(Number.POSITIVE_INFINITY);
  timer.wake();
  await expect(asleep).resolves.toBeUndefined();
});

test("sleep() returns immediately if wake() was called before it", async () => {
  const timer = createWakeableTimer();
  timer.wake();
  await expect(timer.sleep(Number.POSITIVE_INFINITY)).resolves.toBeUndefined();
});

test("calling wake() twice before sleep() ends only the next sleep early", async () => {
  const timer = createWakeableTimer();
  timer.wake();
  timer.wake();
  await timer.sleep(60_000);
  let hasWoken = false;
  const second = timer.sleep(60_000).then(() => {
    hasWoken = true;
  });
  await new Promise((resolve) => setImmediate(() => setImmediate(resolve)));
  expect(hasWoken).toBe(false);
  timer.wake();
  await second;
});

test("a sleep with a negative delay ends on the next event loop turn", async () => {
  await expect(createWakeableTimer().sleep(-5)).resolves.toBeUndefined();
});
