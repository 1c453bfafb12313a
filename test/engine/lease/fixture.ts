import { defineJob, type QueueEvent } from "drizzle-queue";
import { onTestFinished, vi } from "vitest";
import { z } from "zod";
import type { JobDefinition } from "../../../src/define/job-definition.js";
import type { Outcome } from "../../../src/engine/attempt/outcome.js";
import type { ClaimedJob } from "../../../src/engine/claim/result.js";
import type { WorkerFeature } from "../../../src/engine/context.js";
import type { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { AttemptLifecycle } from "../../../src/engine/lease/lifecycle.js";
import { createLeaseRenewer } from "../../../src/engine/lease/renewal.js";
import type { renewLeases } from "../../../src/engine/lease/renewal-sql.js";
import type { UnsettledReason } from "../../../src/engine/settle/sql.js";
import { claimedJob, claimResult } from "../../support/claims.js";
import { type ContextOverrides, createTestContext } from "../../support/worker-context.js";

export const DONE: Outcome = { kind: "done", result: null, by: "handler" };

export const advance = (ms: number): Promise<unknown> => vi.advanceTimersByTimeAsync(ms);
export const hang = (): Promise<never> => new Promise(() => {});

export interface SimulationOptions extends ContextOverrides {
  readonly definition?: Partial<JobDefinition>;
  readonly feature?: WorkerFeature;
}

/**
 * Runs a worker's lifecycle and renewal timer on a fake clock, with two slots and leases of nine
 * seconds. The test plays the database and the handlers.
 */
export function simulateWorker({ definition, feature = {}, ...overrides }: SimulationOptions = {}) {
  vi.useFakeTimers({
    toFake: ["setTimeout", "clearTimeout", "setImmediate", "performance", "Date"],
  });
  onTestFinished(() => void vi.useRealTimers());
  // A clock that starts at zero would hide a time that is mistaken for a duration.
  vi.advanceTimersByTime(1_000_000);

  const events: QueueEvent[] = [];
  const ends: string[] = [];
  const handlers = new Map<LeasedJob, (outcome: Outcome) => void>();
  const wake = vi.fn<() => void>();
  const renew = vi.fn<typeof renewLeases>(async () => new Map());
  const context = createTestContext({
    jobs: {
      report: { ...defineJob({ payload: z.object({}), lease: { seconds: 9 } }), ...definition },
    },
    emit: (event) => void events.push(event),
    ...overrides,
    loops: { wake, ...overrides.loops },
  });
  const lifecycle = new AttemptLifecycle(
    context,
    [{ afterJobEnd: ({ id }, kind) => void ends.push(`${id} ${kind}`) }, feature],
    (leased) => {
      leased.start(performance.now());
      return new Promise((resolve) => handlers.set(leased, resolve));
    },
  );
  const renewer = createLeaseRenewer(context, lifecycle, renew);

  /** Delivers a claim's response, and returns the jobs that need a slot. */
  function claimAll(jobs: readonly Partial<ClaimedJob>[]): readonly LeasedJob[] {
    const queue = jobs[0]?.queue;
    const result = claimResult({ jobs: jobs.map(claimedJob) });
    const accepted = lifecycle.accept(result, performance.now(), queue);
    lifecycle.queueForSlots(accepted, lifecycle.availableCapacity(queue).free, queue);
    renewer.watch();
    return accepted;
  }

  return {
    context,
    lifecycle,
    renewer,
    renew,
    wake,
    /** The calls of `afterJobEnd`, such as "1 done". */
    ends,
    eventsOf: (type: QueueEvent["type"]): readonly QueueEvent[] =>
      events.filter((event) => event.type === type),
    claimAll,
    claim(this: void, job: Partial<ClaimedJob> = {}): LeasedJob {
      const [leased] = claimAll([job]);
      if (leased === undefined) throw new Error("The worker did not accept the job.");
      return leased;
    },
    /** Makes the job's handler return. */
    async finish(this: void, leased: LeasedJob, outcome: Outcome = DONE): Promise<void> {
      handlers.get(leased)?.(outcome);
      await advance(0);
    },
    /** Writes the buffered outcomes, and returns them in the form "1 done". */
    settle(this: void, ...unsettled: readonly [number, UnsettledReason][]): readonly string[] {
      const batch = lifecycle.outcomes.take(Infinity) ?? [];
      lifecycle.outcomes.onResult(batch, new Map(unsettled));
      return batch.map(({ leased, outcome }) => `${leased.job.id} ${outcome.kind}`);
    },
  };
}

/** Jobs with the ids 1 to `length`. */
export const manyJobs = (length: number, job: Partial<ClaimedJob> = {}): Partial<ClaimedJob>[] =>
  Array.from({ length }, (_, index) => ({ ...job, id: index + 1 }));
