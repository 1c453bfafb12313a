import { expect, test } from "vitest";
import { z } from "zod";
import { createQueue, defineJob } from "../../src/index.js";

const serverError = (code: string, message: string): Error =>
  Object.assign(new Error(message), { code });

test("the first refusal of a process names the grant, and comes before the errors that follow from it", async () => {
  const queue = createQueue({ jobs: { note: defineJob({ payload: z.object({}) }) } });
  const errors = [
    serverError("42501", "permission denied for table queue_jobs"),
    serverError("25P02", "current transaction is aborted"),
  ];
  const tx = { execute: () => Promise.reject(errors.shift()), rollback: () => undefined } as never;
  const both = [queue.enqueue(tx, "note", {}), queue.enqueue(tx, "note", {})];
  // Both statements have been sent without waiting for the import.
  expect(errors).toEqual([]);
  await expect(Promise.all(both)).rejects.toThrow("Have the owner of the tables run: grant insert");
});
