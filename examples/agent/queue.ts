import { APICallError, type UIMessageChunk } from "ai";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { z } from "zod";

const answer = defineJob({
  payload: z.object({ chatId: z.string() }),
  output: z.custom<UIMessageChunk>(),
  orderingKey: ({ chatId }) => chatId,
  tags: ({ chatId }) => ({ chatId }),
  whenCancelled: "savePartialAnswer",
  whenFailed: "savePartialAnswer",
  maxAttempts: 5,
  backoff: { base: { seconds: 0.5 }, max: { seconds: 10 } }, // the user is waiting
  retryIf: (error) => !APICallError.isInstance(error) || error.isRetryable,
  lease: { seconds: 10 }, // the answer resumes this long after a kill
});
const savePartialAnswer = defineJob({ payload: z.object({ id: z.number() }) });

export const queue = createQueue({
  jobs: { answer, savePartialAnswer },
  messages: { decided: z.object({ isApproved: z.boolean() }) },
});
export const admin = createAdmin({ queue });
