import * as ai7 from "ai";
import { MockLanguageModelV3 } from "ai/test";
import * as ai6 from "ai-6";
import { createQueue, defineJob } from "drizzle-queue";
import { runHandler } from "drizzle-queue/testing";
import type { Output } from "drizzle-queue/worker";
import { describe, expect, test } from "vitest";
import { z } from "zod";
import type { ModelPart } from "../../../examples/agent/model.js";

type Source = Parameters<Output["pipe"]>[0];

const queue = createQueue({ jobs: { ask: defineJob({ payload: z.null(), output: z.unknown() }) } });
const pipe = (source: Source) =>
  runHandler({
    queue,
    name: "ask",
    payload: null,
    handlers: { ask: ({ output }) => output.pipe(source) },
  });

const streamOf = <T>(chunks: T[]): ReadableStream<T> =>
  ai7.simulateReadableStream({ chunks, initialDelayInMs: null, chunkDelayInMs: null });

/**
 * Builds settings with a mock model that streams one reply per call, then rejects further calls.
 */
function settingsFor(replies: readonly ModelPart[][], abortSignal = new AbortController().signal) {
  const remaining = [...replies];
  const model = new MockLanguageModelV3({
    async doStream() {
      const parts = remaining.shift();
      if (parts === undefined) throw new Error("unavailable");
      return { stream: streamOf(parts) };
    },
  });
  // Each version declares its own copy of the model's type.
  return { model: model as never, prompt: "Hi", abortSignal, onError() {} };
}
type Settings = ReturnType<typeof settingsFor>;

const execute = (): Promise<string> => Promise.reject(new Error("Not found."));
const agent = { tools: { find: { inputSchema: z.object({}), execute } }, stopWhen: () => false };
const schema = z.object({});

const SDKS = [
  {
    version: 6,
    result: (settings: Settings) => ai6.streamText({ ...settings, ...agent }),
    parts: (settings: Settings) => ai6.streamText({ ...settings, ...agent }).fullStream,
    ui: (settings: Settings, options = {}) =>
      ai6.streamText({ ...settings, ...agent }).toUIMessageStream({ onError: String, ...options }),
    object: (settings: Settings) => ai6.streamObject({ ...settings, schema }),
  },
  {
    version: 7,
    result: (settings: Settings) => ai7.streamText({ ...settings, ...agent }),
    parts: (settings: Settings) => ai7.streamText({ ...settings, ...agent }).stream,
    ui: (settings: Settings, options = {}) =>
      ai7.toUIMessageStream({
        stream: ai7.streamText({ ...settings, ...agent }).stream,
        onError: String,
        ...options,
      }),
    object: (settings: Settings) => ai7.streamObject({ ...settings, schema }),
  },
];

const text = (delta: string, ...last: ModelPart[]): ModelPart[] => [
  { type: "text-start", id: "text" },
  { type: "text-delta", id: "text", delta },
  ...last,
];
const finish = (unified: string, raw?: string) =>
  ({
    type: "finish",
    finishReason: { unified, raw },
    usage: { inputTokens: {}, outputTokens: {} },
  }) as ModelPart;
const toolCall = (toolName: string): ModelPart[] => [
  { type: "tool-call", toolCallId: "1", toolName, input: "{}" },
  finish("tool-calls"),
];
const TEXT_END: ModelPart = { type: "text-end", id: "text" };
const COMPLETE_REPLY = text("whole", TEXT_END, finish("stop"));
const retryOutcome = (message: string) => ({
  kind: "retry",
  output: [],
  error: { message: expect.stringContaining(message) },
});

describe.each(SDKS)("output.pipe with AI SDK $version", (sdk) => {
  describe.each(["result", "parts", "ui"] as const)("given the %s", (kind) => {
    test.for<[string, ModelPart[][]]>([
      ["a complete reply", [COMPLETE_REPLY]],
      ["a reply that reaches its token limit", [text("whole", finish("length"))]],
      ["a filtered reply", [text("whole", TEXT_END, finish("content-filter"))]],
      ["a provider's own finish reason", [text("whole", TEXT_END, finish("other", "eos"))]],
      ["a tool error", [toolCall("find"), COMPLETE_REPLY]],
      ["a call of an unknown tool", [toolCall("unknown"), COMPLETE_REPLY]],
    ])("completes the job if the model's reply ends normally (%s)", async ([, replies]) => {
      const outcome = await pipe(sdk[kind](settingsFor(replies)));
      expect([outcome.kind, JSON.stringify(outcome.output)]).toEqual([
        "done",
        expect.stringContaining('"whole"'),
      ]);
    });

    test.for<[string, ModelPart[][], string]>([
      ["a failed request", [], "unavailable"],
      [
        "an error part",
        [text("half", { type: "error", error: new Error("overloaded") })],
        "overloaded",
      ],
      ["the finish reason error", [text("half", finish("error"))], "cut off"],
      ["a response without a finish reason", [text("half", finish("other"))], "cut off"],
      ["an interrupted response", [text("half", TEXT_END, finish("interrupted"))], "cut off"],
      ["an unknown finish reason", [text("half", TEXT_END, finish("paused", "paused"))], "cut off"],
      ["a response without a finish part", [text("half")], "cut off"],
      ["a truncated second response", [toolCall("find"), text("half")], "cut off"],
    ])(
      "retries the job if the model's reply fails or is cut off (%s)",
      async ([, replies, message]) => {
        expect(await pipe(sdk[kind](settingsFor(replies)))).toMatchObject(retryOutcome(message));
      },
    );

    test("retries the job if the app aborts the model call", async () => {
      expect(
        await pipe(sdk[kind](settingsFor([COMPLETE_REPLY], AbortSignal.abort()))),
      ).toMatchObject(retryOutcome("cut off"));
    });
  });

  test.for(["result", "parts"] as const)(
    "given the %s, retries the job if the model's text ends without a known finish reason",
    async (kind) => {
      const outcome = await pipe(sdk[kind](settingsFor([text("half", TEXT_END, finish("other"))])));
      expect(outcome).toMatchObject(retryOutcome("cut off"));
    },
  );

  test.for<[string, ModelPart[][], string]>([
    ["a complete reply", [COMPLETE_REPLY], "done"],
    ["a tool error", [toolCall("find"), COMPLETE_REPLY], "done"],
    ["a failed request", [], "retry"],
    ["a truncated reply", [text("half")], "retry"],
  ])(
    "retries the job only if the model's reply failed, even without start and finish chunks (%s)",
    async ([, replies, kind]) => {
      const stream = sdk.ui(settingsFor(replies), { sendStart: false, sendFinish: false });
      expect(await pipe(stream)).toMatchObject({ kind });
    },
  );

  test.for<[string, ModelPart[], string]>([
    ["is complete", text("{}", finish("stop")), "done"],
    ["has a provider's own finish reason", text("{}", finish("other", "eos")), "done"],
    ["has no finish reason", text("{", finish("other")), "retry"],
    ["is interrupted", text("{", finish("interrupted")), "retry"],
    ["has no finish part", text("{"), "retry"],
  ])(
    "retries the job only if a streamObject reply is incomplete (the reply %s)",
    async ([, reply, kind]) => {
      expect(await pipe(sdk.object(settingsFor([reply])))).toMatchObject({ kind });
    },
  );
});

test("output.pipe reads a result that has stream but no fullStream", async () => {
  const { stream, textStream } = ai7.streamText(settingsFor([COMPLETE_REPLY]));
  expect(await pipe({ stream, textStream })).toMatchObject({ kind: "done", output: ["whole"] });
});

test("output.pipe throws if createUIMessageStream fails before it calls a model", async () => {
  const stream = ai7.createUIMessageStream({
    onError: String,
    execute({ writer }) {
      writer.write({ type: "data-status", data: "searching" });
      return execute().then(() => undefined);
    },
  });
  expect(await pipe(stream)).toMatchObject(retryOutcome("Not found."));
});

test.for<unknown[]>([
  [{ type: "row" }, { type: "error", errorText: "Invalid." }, { type: "finish" }],
  [{ type: "error", errorText: "Invalid.", row: 1 }],
  [
    { type: "start-step", name: "import" },
    { type: "error", message: "Invalid." },
    { type: "abort" },
  ],
])(
  "output.pipe stores an app's own error chunks without failing the job (first chunk: %j)",
  async (output) => {
    expect(await pipe(streamOf(output))).toMatchObject({ kind: "done", output });
  },
);

test("output.pipe writes an app's own chunks that resemble those of the SDK", async () => {
  const output = [
    { type: "start" },
    { type: "error", error: "Row 3 is invalid." },
    null,
    { type: "abort" },
    { type: "finish", finishReason: "other" },
  ];
  const source = Object.assign(streamOf(output), { stream: "imports" });
  expect(await pipe(source)).toMatchObject({ kind: "done", output });
});
