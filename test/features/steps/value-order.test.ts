import { setImmediate as nextTurn } from "node:timers/promises";
import { describe, expect, test } from "vitest";
import { ResultSequencer } from "../../../src/features/steps/step-promises.js";

test("delivers step values in completion order even if an earlier one is stored later", async () => {
  const values = new ResultSequencer();
  const delivered: number[] = [];
  /** Marks the step as stored, then waits until its value may be delivered. */
  const finishStep = async (position: number): Promise<void> => {
    values.markWritten(position);
    for (const _await of [1, 2, 3]) await Promise.resolve();
    await values.waitForEarlier(position);
    delivered.push(position);
  };
  values.reservePositions(1);
  values.reservePositions(1);
  const second = finishStep(2);
  for (const _turn of [1, 2, 3]) await nextTurn();
  expect(delivered).toEqual([]);
  await Promise.all([finishStep(1), second]);
  expect(delivered).toEqual([1, 2]);
});

test("a failed step does not keep the results of later steps from reaching the handler", async () => {
  const values = new ResultSequencer();
  values.reservePositions(1);
  values.reservePositions(1);
  values.markWritten(2);
  const second = values.waitForEarlier(2);
  values.markWritten(1);
  await expect(second).resolves.toBeUndefined();
});

describe("the delivery order of step values", () => {
  const requestValues = (positions: readonly number[], values = new ResultSequencer()) => {
    const order: number[] = [];
    const deliveries = positions.map(async (position) => {
      await values.waitForEarlier(position);
      order.push(position);
      // The continuation of one value must run before the next value is delivered.
      await Promise.resolve();
      order.push(position + 0.5);
    });
    return { order, all: Promise.all(deliveries) };
  };

  test("is the order in which the steps finished, whichever value is requested first", async () => {
    const { order, all } = requestValues([3, 1, 2]);
    await all;
    expect(order).toEqual([1, 1.5, 2, 2.5, 3, 3.5]);
  });

  test("waits for an earlier step that is still being stored", async () => {
    const values = new ResultSequencer();
    values.reservePositions(1);
    const { order, all } = requestValues([2], values);
    await new Promise(setImmediate);
    expect(order).toEqual([]);
    values.markWritten(1);
    await all;
    expect(order).toEqual([2, 2.5]);
  });

  test("does not wait for a later step that is still being stored", async () => {
    const values = new ResultSequencer();
    values.resumeNumberingAfter(2);
    values.reservePositions(1);
    const { order, all } = requestValues([2], values);
    await all;
    expect(order).toEqual([2, 2.5]);
  });
});

test("a step error is delivered without waiting for another step's value to be written", async () => {
  const values = new ResultSequencer();
  const delivered: string[] = [];
  values.resumeNumberingAfter(5);
  const written = values.reservePositions(1);
  const error = values.nextErrorPosition();
  await Promise.all([
    values.waitForEarlier(error, true).then(() => delivered.push("error")),
    values.waitForEarlier(5).then(() => delivered.push("recorded")),
  ]);
  expect(delivered).toEqual(["recorded", "error"]);
  expect([error, written, values.reservePositions(1)]).toEqual([6, 6, 7]);
});

test("reuses sequence numbers that were reserved for step results but never assigned", async () => {
  const values = new ResultSequencer();
  values.markWritten(values.reservePositions(1_000), 1_000);
  await new Promise(setImmediate);
  const positions = [values.reservePositions(1_000), values.reservePositions(1)];
  values.markWritten(1, 1_000);
  await new Promise(setImmediate);
  expect([...positions, values.reservePositions(1)]).toEqual([1, 1_001, 1_002]);
});
