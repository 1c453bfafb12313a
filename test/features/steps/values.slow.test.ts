import { generateText, type ModelMessage, tool } from "ai";
import { MockLanguageModelV3 } from "ai/test";
import { sql } from "drizzle-orm";
import { bigint, jsonb, pgTable, timestamp } from "drizzle-orm/pg-core";
import { createQueue, defineJob } from "drizzle-queue";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import type { HandlerFor } from "drizzle-queue/worker";
import { expect, test, vi } from "vitest";
import { z } from "zod";
import { useFlows } from "./fixture.js";

const app = useFlows();
const MIB = 1_048_576;

test("converts a step's value to JSON identically on the first run and on replay", async () => {
  const send = vi.fn<() => Promise<void>>(async () => {});
  const valuesPerRun: unknown[] = [];
  await using _worker = await app.start(async ({ step }) => {
    const mails = await step("mails", () => Promise.all([send(), send()]));
    const page = await step("page", () => ({ "a\0": "b\0\uD83D", error: new Error("No.") }));
    const { length } = await step("largest", () => "x".repeat(MIB - 2));
    valuesPerRun.push({ mails, page, length });
    await step.waitFor("approved", "ada");
  });
  const id = await app.enqueue();
  await app.fixture.spy.next("job.waits");
  await app.approve();
  await app.result(id);
  const page = { "a\uFFFD": "b\uFFFD\uFFFD", error: { name: "Error", message: "No." } };
  const run = { mails: [null, null], page, length: MIB - 2 };
  expect(valuesPerRun).toEqual([run, run]);
  expect(send).toHaveBeenCalledTimes(2);
});

test("step.commit returns rows with bigint, timestamp and jsonb columns as JSON", async () => {
  const orders = pgTable("orders", {
    cents: bigint({ mode: "bigint" }),
    at: timestamp(),
    lines: jsonb(),
  });
  await using _worker = await app.start(({ step }) =>
    step.commit("order", async (tx) => {
      await tx.execute(
        sql`create temp table orders (cents bigint, at timestamp, lines jsonb) on commit drop`,
      );
      return tx
        .insert(orders)
        .values({ cents: 5n, at: new Date(0), lines: [1] })
        .returning();
    }),
  );
  expect(await app.result(await app.enqueue())).toEqual([
    { cents: "5", at: "1970-01-01T00:00:00.000Z", lines: [1] },
  ]);
});

test("the AI SDK accepts messages that were stored as step values", async () => {
  const bytes = new Uint8Array([104, 105]);
  const model = new MockLanguageModelV3({
    doGenerate: {
      content: [
        { type: "file", mediaType: "image/png", data: bytes },
        { type: "tool-call", toolCallId: "1", toolName: "now", input: "{}" },
      ],
      finishReason: { unified: "tool-calls", raw: undefined },
      usage: { inputTokens: {}, outputTokens: {} } as never,
      warnings: [],
    },
  });
  const tools = { now: tool({ inputSchema: z.object({}), execute: () => "noon" }) };
  await using _worker = await app.start(async ({ step }) => {
    const question = await step("question", (): ModelMessage[] => [
      { role: "user", content: [{ type: "file", mediaType: "image/png", data: bytes }] },
    ]);
    const reply = await step("answer", async () => {
      const { steps } = await generateText({ model, tools, messages: question });
      return steps.flatMap(({ response }) => response.messages);
    });
    await generateText({ model, tools, messages: [...question, ...reply] });
  });
  await app.result(await app.enqueue());
  expect(model.doGenerateCalls[1]?.prompt).toMatchObject([
    { role: "user", content: [{ data: "aGk=" }] },
    { role: "assistant", content: [{ data: "aGk=" }, { toolName: "now" }] },
    { role: "tool", content: [{ output: { value: "noon" } }] },
  ]);
});

/** Runs steps that return 2 MiB, 1 MiB and one byte, in a job that has already stored 63 MiB. */
async function runAfter63MiB(maxPayloadBytes?: number): Promise<unknown> {
  const jobs = { flow: defineJob({ payload: z.null() }) };
  const largeStepQueue = createQueue({ jobs, maxPayloadBytes, maxStepBytes: 32 * MIB });
  const steps = createTestSteps(largeStepQueue);
  const stringOfMiB = (count: number): string => "x".repeat(count * MIB - 2);
  steps.record("a", stringOfMiB(32));
  steps.record("b", stringOfMiB(31));
  const flow: HandlerFor<typeof largeStepQueue, "flow", typeof app.fixture.db> = async ({
    step,
  }) => {
    await step("refused", () => stringOfMiB(2), { maxAttempts: 1 }).catch(() => undefined);
    await step("fits", () => stringOfMiB(1));
    await step("one more", () => 1);
  };
  return runHandler({
    queue: largeStepQueue,
    handlers: { flow },
    name: "flow",
    payload: null,
    steps,
  });
}

test("fails a job whose stored step values would exceed 64 MiB in total", async () => {
  const message = expect.stringContaining('"one more", this job\'s step values exceed 67108864');
  expect(await runAfter63MiB()).toMatchObject({
    kind: "fail",
    error: { code: "STEP_MISUSED", message },
  });
});

test("an explicit maxPayloadBytes raises the total limit on step values, as in 0.2.0", async () => {
  expect(await runAfter63MiB(MIB)).toMatchObject({ kind: "done" });
});
