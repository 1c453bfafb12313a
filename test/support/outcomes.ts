import { z } from "zod";
import { defineJob } from "../../src/define/define-job.js";
import type { ClaimedJob } from "../../src/engine/claim/result.js";
import { LeasedJob } from "../../src/engine/lease/leased-job.js";
import { createOutcomeBuffer, type OutcomeBuffer } from "../../src/engine/settle/outcomes.js";
import { claimedJob } from "./claims.js";

const definition = defineJob({ payload: z.object({}) });

/** Creates a leased job whose attempt has finished but is not yet settled. */
export function createUnsettledJob(id: number, overrides: Partial<ClaimedJob> = {}): LeasedJob {
  const leased = new LeasedJob(claimedJob({ id, ...overrides }), definition, 0);
  leased.end();
  return leased;
}

/** Creates an `OutcomeBuffer` with no-op callbacks and no events. */
export const createSilentOutcomes = (): OutcomeBuffer =>
  createOutcomeBuffer({
    retention: () => "keep",
    hasJobs: () => false,
    hasFreeSlot: () => true,
    onSettled: () => undefined,
    onDiscarded: () => undefined,
    emit: undefined,
  });
