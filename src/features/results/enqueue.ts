import { captureContext } from "../../base/async-context.js";
import type { JobMap } from "../../define/job-definition.js";
import type { AnswerParts, Answers } from "./define.js";

/**
 * Creates the functions that tell what becomes of a job. Their code is loaded at the first call, so an
 * app that only enqueues does without it.
 */
export function createAnswers<M extends JobMap>(queue: Omit<AnswerParts, "inContext">): Answers<M> {
  const parts = { ...queue, inContext: captureContext() };
  const functions: Answers<JobMap> = {
    waitForJob: async (...given) => (await import("./wait-for-job.js")).waitForJob(parts, ...given),
    watch: (...given) => ({
      toResponse: async (request) =>
        (await import("./job-stream.js")).jobStream(parts, given, request),
    }),
  };
  return functions as unknown as Answers<M>;
}
