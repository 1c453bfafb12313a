/** Stores chats in the app's own table, because retention deletes a job's output. */
import { readUIMessageStream, type UIMessageChunk } from "ai";
import { and, desc, eq, lte } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { admin, queue } from "./queue.js";
import { type ChatMessage, type Outcome, turns } from "./schema.js";

/** Stores a question and enqueues the job that answers it. Returns the job's id. */
export const startTurn = (db: NodePgDatabase, chatId: string, question: ChatMessage) =>
  db.transaction(async (tx): Promise<number> => {
    const job = await queue.enqueue(tx, "answer", { chatId });
    await tx.insert(turns).values({ jobId: job.id, chatId, question });
    return job.id;
  });

/** Returns the id of a chat's latest job, whether or not it has finished. */
export async function findLastJob(db: NodePgDatabase, chatId: string): Promise<number | undefined> {
  const [last] = await db
    .select({ jobId: turns.jobId })
    .from(turns)
    .where(eq(turns.chatId, chatId))
    .orderBy(desc(turns.jobId))
    .limit(1);
  return last?.jobId;
}

/** Returns a chat's messages, including unfinished answers, optionally up to a job's question. */
export async function loadChat(
  db: NodePgDatabase,
  chatId: string,
  untilJobId?: number,
): Promise<ChatMessage[]> {
  const rows = await db
    .select()
    .from(turns)
    .where(and(eq(turns.chatId, chatId), untilJobId ? lte(turns.jobId, untilJobId) : undefined))
    .orderBy(turns.jobId);
  const messages: ChatMessage[] = [];
  for (const { jobId, question, answer } of rows) {
    messages.push(question);
    if (jobId !== untilJobId) messages.push(answer ?? (await readAnswer(db, jobId)));
  }
  return messages;
}

/** Copies a finished job's output to its turn. Pass "done" in the commit that completes the job. */
export async function saveAnswer(
  db: NodePgDatabase,
  jobId: number,
  status?: "done",
): Promise<void> {
  const answer = await readAnswer(db, jobId, status);
  if (answer.metadata?.outcome)
    await db.update(turns).set({ answer }).where(eq(turns.jobId, jobId));
}

/** Maps a job's status to its answer's outcome. Output cut at the size limit is not complete. */
export function toOutcome(status: string, isCut = false): Outcome | undefined {
  if (status === "done") return isCut ? "failed" : "done";
  return status === "failed" || status === "cancelled" ? status : undefined;
}

async function readAnswer(db: NodePgDatabase, id: number, known?: "done"): Promise<ChatMessage> {
  // Read the status first. Otherwise the job could finish in between, and mark partial output done.
  const status = known ?? (await admin.getJob(db, id))?.status ?? "failed";
  const { chunks, isCut } = await admin.readOutput(db, id);
  const stream = new ReadableStream<UIMessageChunk>({
    start(controller) {
      for (const chunk of chunks) controller.enqueue(chunk as UIMessageChunk);
      controller.close();
    },
  });
  let parts: ChatMessage["parts"] = [];
  for await (const message of readUIMessageStream({ stream, terminateOnError: true }))
    parts = message.parts;
  const outcome = toOutcome(status, isCut);
  return { id: `answer-${id}`, role: "assistant", parts, metadata: outcome ? { outcome } : {} };
}
