import type { UIMessageChunk } from "ai";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { browse } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: { chat: defineJob({ payload: z.object({}), output: z.unknown() }) },
});

/** Runs a job that writes the chunks, and returns the lines of HTML in its page's output. */
async function showOutput(chunks: readonly unknown[]): Promise<readonly string[] | undefined> {
  const { db } = fixture;
  const { id } = await queue.enqueueNow(db, "chat", {});
  const worker = createWorker({
    queue,
    db,
    handlers: {
      async chat({ output }) {
        for (const chunk of chunks) output.write(chunk);
      },
    },
  });
  await worker.start();
  await waitUntil("the job is done", async () => (await fixture.job(id))?.outcome === "done");
  await worker.stop();
  const { body } = await browse(fixture, { showPayloads: true }).get(`/jobs/${id}`);
  return /id="output".*?<pre[^>]*>(.*?)<\/pre>/s
    .exec(body)?.[1]
    ?.trim()
    .replaceAll("&quot;", '"')
    .split("\n");
}

test("tokens are joined into escaped text, and other chunks stay visible", async () => {
  const reply: UIMessageChunk[] = [
    { type: "start-step" },
    { type: "reasoning-delta", id: "0", delta: "Be " },
    { type: "reasoning-delta", id: "0", delta: "kind." },
    { type: "text-start", id: "0" },
    { type: "text-delta", id: "0", delta: "Hello <" },
    { type: "text-delta", id: "0", delta: "b>Ada" },
    { type: "text-end", id: "0" },
    { type: "tool-input-delta", toolCallId: "a", inputTextDelta: "{" },
    { type: "tool-input-delta", toolCallId: "a", inputTextDelta: "}" },
    { type: "finish-step" },
  ];
  const others = [
    { type: "tool-input-available", toolCallId: "a", toolName: "refund", input: {} },
    { type: "error", errorText: "Overloaded" },
    { type: "start-step", name: "custom" },
    { type: "text-delta", delta: 1 },
    null,
  ];
  expect(await showOutput([...reply, ...others, "Good", "bye"])).toEqual([
    "Reasoning: Be kind.",
    "Hello &lt;b&gt;Ada",
    "Tool input: {}",
    ...others.map((chunk) => JSON.stringify(chunk)),
    "Goodbye",
  ]);
});

test("an answer of 4,000 tokens is shown in full", async () => {
  const token: UIMessageChunk = { type: "text-delta", id: "0", delta: "a" };
  expect(await showOutput(Array(4_000).fill(token))).toEqual(["a".repeat(4_000)]);
});
