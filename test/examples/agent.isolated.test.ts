import { APICallError, simulateReadableStream, type UIMessageChunk } from "ai";
import { MockLanguageModelV3 } from "ai/test";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { drainJobs } from "drizzle-queue/testing";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { createHandlers } from "../../examples/agent/agent.js";
import { startTurn } from "../../examples/agent/history.js";
import { createModel, type ModelPart } from "../../examples/agent/model.js";
import { admin, queue } from "../../examples/agent/queue.js";
import { createRoutes } from "../../examples/agent/routes.js";
import { type ChatMessage, refunds, turns } from "../../examples/agent/schema.js";
import { streamAnswer } from "../../examples/agent/stream-answer.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { CREATE_TABLES, textOf } from "./chat-fixture.js";

const FIRST_REPLY = "I am sorry to hear that. Let me look at your order.\n";
const SECOND_REPLY =
  "Order 7 is a teapot for $24. You need not send the pieces back. I can refund the whole price as soon as somebody approves.\n";
const APPROVED_ANSWER = `${FIRST_REPLY}${SECOND_REPLY}The $24 are on their way back to your card. Enjoy your next pot of tea.`;
const DENIED_ANSWER = `${FIRST_REPLY}${SECOND_REPLY}The refund was not approved. A colleague will write to you.`;

const QUESTION: ChatMessage = { id: "1", role: "user", parts: [{ type: "text", text: "Broken." }] };

let database: TestDatabase;
let db: NodePgDatabase;

beforeEach(async () => {
  database = await createDatabase();
  db = drizzle(database.pool);
  await database.pool.query(CREATE_TABLES);
});
afterEach(() => database.drop());

const readCommittedRows = async () => ({
  answers: (await db.select().from(turns)).map(({ answer }) => textOf(answer)),
  refunds: await db.select().from(refunds),
});

/** The same example, with AI SDK 6 in place of 7. */
vi.doMock("ai", () => import("ai-6"));
vi.resetModules();
const onSdk6 = await import("../../examples/agent/agent.js");

describe.each([
  { version: 7, agent: createHandlers },
  { version: 6, agent: onSdk6.createHandlers },
])("the agent on AI SDK $version", ({ agent }) => {
  /** Runs the agent to completion, passing the model's first reply through `corrupt`. */
  async function runWithFirstReply(
    corrupt: (parts: ModelPart[]) => ModelPart[],
    isApproved?: boolean,
  ) {
    const healthyModel = createModel(0);
    const model: MockLanguageModelV3 = new MockLanguageModelV3({
      async doStream(options) {
        const reply = await healthyModel.doStream(options);
        if (model.doStreamCalls.length > 1) return reply;
        const parts: ModelPart[] = [];
        await reply.stream.pipeTo(new WritableStream({ write: (part) => void parts.push(part) }));
        return { stream: simulateReadableStream({ chunks: corrupt(parts) }) };
      },
    });
    const id = await startTurn(db, "chat", QUESTION);
    if (isApproved !== undefined)
      await db.transaction((tx) => queue.send(tx, "decided", `chat/${id}.2.0`, { isApproved }));
    const handlers = agent(db, model);
    const report = await drainJobs({
      queue,
      db,
      handlers,
      runsScheduled: true,
      timeout: { seconds: 30 },
    });
    const { chunks } = await admin.readOutput(db, id);
    const text = (chunks as UIMessageChunk[])
      .map((chunk) => (chunk.type === "text-delta" ? chunk.delta : ""))
      .join("");
    return { report, text, calls: model.doStreamCalls };
  }

  const overloaded: ModelPart = { type: "error", error: new Error("overloaded") };

  test.each<[string, (parts: ModelPart[]) => ModelPart[]]>([
    ["fails mid-stream", (parts) => [...parts.slice(0, 5), overloaded]],
    [
      "has an error, and then finishes",
      (parts) => [...parts.slice(0, 5), overloaded, ...parts.slice(-1)],
    ],
    ["is truncated without an error", (parts) => parts.slice(0, 5)],
  ])("discards and retries a model reply that %s", async (_, corrupt) => {
    const { report, text, calls } = await runWithFirstReply(corrupt, true);
    expect(report.errors).toHaveLength(1);
    expect(calls).toHaveLength(4);
    expect(text).toBe(APPROVED_ANSWER);
    expect(await readCommittedRows()).toEqual({
      answers: [APPROVED_ANSWER],
      refunds: [{ orderId: 7, cents: 2_400 }],
    });
  });

  test.each([
    ["is denied", false],
    ["times out", undefined],
  ])("issues no refund if approval %s", async (_, isApproved) => {
    const { text } = await runWithFirstReply((parts) => parts, isApproved);
    expect(text).toBe(DENIED_ANSWER);
    expect(await readCommittedRows()).toEqual({ answers: [DENIED_ANSWER], refunds: [] });
  });

  test("reports invalid tool input to the model and continues", async () => {
    const { calls, text } = await runWithFirstReply(
      (parts) => parts.map((part) => (part.type === "tool-call" ? { ...part, input: "{}" } : part)),
      true,
    );
    expect(calls[1]?.prompt.at(-1)).toMatchObject({
      role: "tool",
      content: [{ output: { type: "error-text" } }],
    });
    expect(text).toBe(APPROVED_ANSWER);
  });

  test.each([
    { statusCode: 401, asked: 1, failed: 1 },
    { statusCode: 529, asked: 4, failed: 0 },
  ])(
    "lets the queue, not the SDK, decide whether to retry after HTTP $statusCode",
    async ({ statusCode, asked, failed }) => {
      const { report, calls } = await runWithFirstReply(() => {
        throw new APICallError({ message: "No.", url: "model", requestBodyValues: {}, statusCode });
      }, true);
      expect(report.errors).toHaveLength(1);
      expect(report.failed).toHaveLength(failed);
      expect(calls).toHaveLength(asked);
    },
  );
});

test.each<[string, UIMessageChunk[]]>([
  ["two model calls", [{ type: "start-step" }, { type: "start-step" }]],
  ["something other than a model call", []],
])("the chat stream sends an error, not reset-step, if a retry discards %s", async (_, chunks) => {
  const { body } = streamAnswer(db, await startTurn(db, "chat", QUESTION));
  let received = "";
  const ended = body
    ?.pipeThrough(new TextDecoderStream())
    .pipeTo(new WritableStream({ write: (text) => void (received += text) }));
  await drainJobs({
    queue,
    db,
    handlers: {
      ...createHandlers(db, createModel(0)),
      async answer({ output }) {
        if (received.includes("stale")) return;
        for (const chunk of chunks) output.write(chunk);
        output.write({ type: "data-note", data: "stale" });
        await waitUntil("the client has the first attempt", () => received.includes("stale"));
        throw new Error("Try again.");
      },
    },
    runsScheduled: true,
    timeout: { seconds: 30 },
  });
  await ended;
  expect(received).toContain('"type":"error"');
  expect(received).not.toContain("reset-step");
});

test.each([
  ["invalid JSON", "{"],
  ["no message", JSON.stringify({ id: crypto.randomUUID(), messages: [] })],
  [
    "a system message",
    JSON.stringify({ id: crypto.randomUUID(), messages: [{ ...QUESTION, role: "system" }] }),
  ],
])("the chat route rejects a request with %s", async (_, body) => {
  const response = await createRoutes(db, "").request("/api/chat", { method: "POST", body });
  expect(response.status).toBe(400);
  expect(await db.$count(turns)).toBe(0);
});
