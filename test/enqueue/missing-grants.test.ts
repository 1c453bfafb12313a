import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createQueue, defineJob } from "../../src/index.js";

const serverError = (code: string, message: string): Error =>
  Object.assign(new Error(message), { code });

test("concurrent enqueues report the missing grant, not the aborted transaction that it causes", async () => {
  const queue = createQueue({ jobs: { note: defineJob({ payload: z.object({}) }) } });
  const errors = [
    serverError("42501", "permission denied for table queue_jobs"),
    serverError("25P02", "current transaction is aborted"),
  ];
  const tx = { execute: () => Promise.reject(errors.shift()), rollback: () => undefined } as never;
  const both = [queue.enqueue(tx, "note", {}), queue.enqueue(tx, "note", {})];
  // Both statements were sent without waiting for the lazy import of missing-grants.js.
  expect(errors).toEqual([]);
  await expect(Promise.all(both)).rejects.toThrow("Have the table owner run: grant insert");
});

/**
 * Reimports the library with `load` as the mock of missing-grants.js. Returns an enqueue function
 * whose statement fails with the given error.
 */
async function createFailingEnqueue(
  load: () => Promise<never>,
): Promise<(error: Error) => Promise<unknown>> {
  vi.resetModules();
  vi.doMock("../../src/db/grants/missing-grants.js", load);
  onTestFinished(() => {
    vi.doUnmock("../../src/db/grants/missing-grants.js");
    // Later files in this process must not get the modules that are waiting for the mock.
    vi.resetModules();
  });
  const fresh = await import("../../src/index.js");
  const queue = fresh.createQueue({ jobs: { note: fresh.defineJob({ payload: z.object({}) }) } });
  return (error) => {
    const tx = { execute: () => Promise.reject(error), rollback: () => undefined } as never;
    return queue.enqueue(tx, "note", {});
  };
}

test("throws the original error if the module that explains missing grants fails to load", async () => {
  const enqueue = await createFailingEnqueue(() => Promise.reject(new Error("no such chunk")));
  for (const code of ["42501", "25P02", "42501", "40001"])
    await expect(enqueue(serverError(code, "refused"))).rejects.toMatchObject({ code });
});

test("an enqueue reports a serialization failure without waiting for another's permission error to be explained", async () => {
  const enqueue = await createFailingEnqueue(() => new Promise(() => undefined));
  void enqueue(serverError("42501", "refused"));
  await expect(enqueue(serverError("40001", "conflict"))).rejects.toMatchObject({ code: "40001" });
});
