import { captureContext } from "../../base/async-context.js";
import type { JobMap } from "../../define/job-definition.js";
import type { AnswerParts, Answers, JobWatch, WatchArguments } from "./define.js";

/**
 * Creates the functions that tell what becomes of a job. Their code is loaded at the first call, so an
 * app that only enqueues does without it.
 */
export function createAnswers<M extends JobMap>(queue: Omit<AnswerParts, "inContext">): Answers<M> {
  const parts = { ...queue, inContext: captureContext() };
  const functions = {
    waitForJob: async (...given: Parameters<Answers<JobMap>["waitForJob"]>) =>
      (await import("./wait-for-job.js")).waitForJob(parts, ...given),
    watch: (...given: WatchArguments): JobWatch => ({
      toResponse: async (request) =>
        (await import("./job-stream.js")).jobStream(parts, given, request),
      async *[Symbol.asyncIterator]() {
        yield* (await import("./job-stream.js")).jobUpdates(parts, given);
      },
    }),
  };
  return functions as unknown as Answers<M>;
}
