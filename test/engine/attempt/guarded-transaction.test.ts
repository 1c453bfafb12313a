import { expect, test, vi } from "vitest";
import type { PgDatabase, PgTransaction } from "../../../src/db/executor.js";
import type { WriteTransactionConnection } from "../../../src/db/write-transaction.js";
import { createGuardedTransaction } from "../../../src/engine/attempt/guarded-transaction.js";
import type { RunOutput } from "../../../src/engine/lease/run-output.js";

test("does not retry the transaction if storing the job's output fails", async () => {
  const error = new Error("Storing the output timed out.");
  const output: Partial<RunOutput> = {
    flush: async () => {},
    flushInTransaction: () => Promise.reject(error),
  };
  const onRetry = vi.fn<() => void>();
  const transact = createGuardedTransaction({
    db: {} as PgDatabase,
    workerConnection: { run: async () => [] },
    async transact(_db, _limitMs, work) {
      const link = { isLost: () => false, role: "none" } as WriteTransactionConnection;
      return { value: await work({} as PgTransaction, link), isCommitCertain: true };
    },
    getCommitStatus: vi.fn<() => never>(),
    getQueueRole: vi.fn<() => never>(),
    reportError: onRetry,
  });
  const leased = {
    definition: { leaseMs: 100 },
    leasedAtMs: performance.now(),
    abortReason: undefined,
    output: output as RunOutput,
  };
  expect(await transact(leased, { effect: () => 1, evidence: vi.fn<() => never>() })).toEqual({
    status: "none",
    error,
  });
  expect(onRetry).not.toHaveBeenCalled();
});
