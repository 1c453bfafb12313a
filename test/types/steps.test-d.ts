import type { generateText, ModelMessage, streamText } from "ai";
import type { generateText as generateText6, ModelMessage as ModelMessage6 } from "ai-6";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import {
  defineHandlers,
  type HandlerContext,
  type Step,
  type StepTry,
  type StepValue,
} from "drizzle-queue/worker";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

declare const step: Step<Record<never, never>, Record<never, never>, unknown>;

test("a step resolves to its function's return type, also in Promise.all and Promise.race", () => {
  const name = async (): Promise<string> => "ada";
  const count = (): number => 1;
  expectTypeOf(step("name", name)).resolves.toEqualTypeOf<string>();
  expectTypeOf(step("nothing", async () => {})).resolves.toEqualTypeOf<void>();
  expectTypeOf(Promise.all([step("name", name), step("count", count)])).resolves.toEqualTypeOf<
    [string, number]
  >();
  expectTypeOf(Promise.race([step("name", name), step("count", count)])).resolves.toEqualTypeOf<
    string | number
  >();
});

/** Returns a step function that resolves to `T`. */
declare const gives: <T>() => () => Promise<T>;

test("a step's value is typed as its JSON form", () => {
  expectTypeOf(step("", gives<Date>())).resolves.toEqualTypeOf<string>();
  expectTypeOf(step("", gives<bigint | URL | null>())).resolves.toEqualTypeOf<string | null>();
  expectTypeOf(step("", gives<void[]>())).resolves.toEqualTypeOf<null[]>();
  expectTypeOf(step("", gives<(1 | undefined)[]>())).resolves.toEqualTypeOf<(1 | null)[]>();
  expectTypeOf(step("", gives<readonly Date[]>())).resolves.toEqualTypeOf<readonly string[]>();
  expectTypeOf(step("", gives<readonly [Date, void, 1]>())).resolves.toEqualTypeOf<
    readonly [string, null, 1]
  >();
  expectTypeOf(step("", gives<{ readonly at?: Date; more: unknown }>())).resolves.toEqualTypeOf<{
    readonly at?: string;
    more: unknown;
  }>();
  expectTypeOf(step("", gives<Record<string, Date>>())).resolves.toEqualTypeOf<
    Record<string, string>
  >();
  expectTypeOf(step("", gives<{ id: 1; toJSON(): { at: Date } }>())).resolves.toEqualTypeOf<{
    at: string;
  }>();
});

test("buffers and typed arrays are typed as their serialized form", () => {
  type OfBuffer = { type: "Buffer"; data: number[] };
  expectTypeOf(step("", gives<Buffer>())).resolves.toEqualTypeOf<OfBuffer>();
  expectTypeOf(step("", gives<Uint8Array>())).resolves.toEqualTypeOf<string | OfBuffer>();
  expectTypeOf(step("", gives<ArrayBuffer>())).resolves.toEqualTypeOf<string>();
  expectTypeOf(step("", gives<Float32Array>())).resolves.toEqualTypeOf<number[]>();
});

test("an Error returned by a step keeps only its primitive fields", async () => {
  interface HttpError extends Error {
    status: number;
    response: Response;
    retry(): void;
  }
  const error = await step("", gives<HttpError>());
  expectTypeOf<keyof typeof error>().toEqualTypeOf<"name" | "message" | "stack" | "status">();
  expectTypeOf(step("", gives<Error>())).resolves.toEqualTypeOf<Error>();
});

test("a recursive type is converted at each level", async () => {
  interface Tree {
    at: Date;
    children: Tree[];
  }
  type Nested = Date | Nested[];
  const tree = await step("", gives<Tree>());
  expectTypeOf(tree.children[0]?.children[0]?.at).toEqualTypeOf<string | undefined>();
  expectTypeOf(step("", gives<Nested>())).resolves.toExtend<string | unknown[]>();
});

test("a type that survives a JSON round trip is unchanged", async () => {
  type Id = string & { readonly __brand: "id" };
  type Json = string | number | boolean | null | Json[] | { [key: string]: Json | undefined };
  type Chain = readonly [number, Chain | null];
  type Note = { name: string; message: string; stack?: string; tags: string[] };
  class Money {
    private readonly cents = 1;
    readonly twice = this.cents * 2;
  }
  expectTypeOf(step("", gives<Id>())).resolves.toEqualTypeOf<Id>();
  expectTypeOf(step("", gives<{ id: Id; at: Date }>())).resolves.toEqualTypeOf<{
    id: Id;
    at: string;
  }>();
  expectTypeOf(step("", gives<"a" | 1 | undefined>())).resolves.toEqualTypeOf<
    "a" | 1 | undefined
  >();
  expectTypeOf(step("", () => JSON.parse(""))).resolves.toBeAny();
  expectTypeOf(step("", gives<unknown>())).resolves.toBeUnknown();
  expectTypeOf(step("", gives<unknown[]>())).resolves.toEqualTypeOf<unknown[]>();
  expectTypeOf(step("", gives<object>())).resolves.toEqualTypeOf<object>();
  expectTypeOf(step("", gives<never>())).resolves.toBeNever();
  expectTypeOf(step("", gives<readonly [1, "a"?]>())).resolves.toEqualTypeOf<readonly [1, "a"?]>();
  expectTypeOf(step("", gives<Note>())).resolves.toEqualTypeOf<Note>();
  const json: Json = await step("", gives<Json>());
  const chain: Chain = await step("", gives<Chain>());
  const money: Money = await step("", gives<Money>());
  const literal: { kind: "a"; pair: [1, 2] } = await step("", () => ({ kind: "a", pair: [1, 2] }));
  void [json, chain, money, literal];
});

test("a generic helper around a step compiles", () => {
  const plain = <T>(name: string, run: () => Promise<T>): Promise<StepValue<T>> => step(name, run);
  const awaiting = async <T>(run: () => T | Promise<T>): Promise<StepValue<T>> => {
    const value = await step("", async () => run(), { maxAttempts: 2 });
    return value;
  };
  const wrapping = <T extends { id: number }>(run: () => Promise<T[]>) =>
    step("", async () => ({ rows: await run() }));
  const writing = <T>(run: (tx: unknown) => Promise<T>) => step.commit("", run);
  type Row = { id: number; at: Date };
  type Stored = { id: number; at: string };
  expectTypeOf(plain("", gives<Row>())).resolves.toEqualTypeOf<Stored>();
  expectTypeOf(awaiting(gives<Row>())).resolves.toEqualTypeOf<Stored>();
  expectTypeOf(wrapping(gives<Row[]>())).resolves.toEqualTypeOf<{ rows: Stored[] }>();
  expectTypeOf(writing(gives<Row>())).resolves.toEqualTypeOf<Stored>();
});

test("a step without options gets its second argument, and no function that expects another", () => {
  void step("", (_key, thisTry) => expectTypeOf(thisTry).toEqualTypeOf<StepTry>());
  void step.commit("", async (_tx, thisTry) => void expectTypeOf(thisTry).toEqualTypeOf<StepTry>());
  const withDefault = async (_first: unknown, retries = 3) => retries;
  const withOptions = async (_first: unknown, options: { dryRun?: boolean } = {}) => options;
  // @ts-expect-error it would get a `StepTry` as `retries`
  void step("", withDefault);
  // @ts-expect-error it would get a `StepTry` as `options`
  void step("", withOptions);
  // @ts-expect-error it would get a `StepTry` as `retries`
  void step.commit("", withDefault);
  // @ts-expect-error it would get a `StepTry` as `options`
  void step.commit("", withOptions);
  void step("", (key) => withDefault(key));
  void step.commit("", (tx) => withOptions(tx));
  void (<F extends (tx: unknown) => Promise<number>>(run: F) => step.commit("", run));
});

test("a step with options passes attempt details to its function", () => {
  const tried = step("", (_key, thisTry) => expectTypeOf(thisTry).toEqualTypeOf<StepTry>(), {
    retryIf: (error, { attempt }) => error instanceof Error && attempt < 2,
    backoff: { seconds: 1 },
  });
  expectTypeOf(tried).resolves.toEqualTypeOf<true>();
  expectTypeOf(step.commit("", (_tx, { attempt }) => attempt, {})).resolves.toEqualTypeOf<number>();
});

test("step.race resolves to the union of its steps' types", () => {
  const first = step.race([step("", gives<Date>()), step("", gives<1>())]);
  expectTypeOf(first).resolves.toEqualTypeOf<string | 1>();
  const tagged = step.race([first.then(String), first.then(() => null)]);
  expectTypeOf(tagged).resolves.toEqualTypeOf<string | null>();
});

test("`step.commit` keeps the type of a value that merely resembles a driver's query result", () => {
  const table = { rows: [1], fields: ["id"], statement: "May", columns: 1 };
  expectTypeOf(step.commit("table", async () => table)).resolves.toEqualTypeOf<typeof table>();
  expectTypeOf(step.commit("parsed", () => [JSON.parse("1")])).resolves.items.toBeAny();
});

test("the messages of AI SDK 6 and 7 can be passed back to the model", () => {
  expectTypeOf<StepValue<ModelMessage[]>>().toExtend<ModelMessage[]>();
  expectTypeOf<StepValue<ModelMessage6[]>>().toExtend<ModelMessage6[]>();
  expectTypeOf<StepValue<{ type: "url"; url: URL }>>().toEqualTypeOf<{
    type: "url";
    url: string;
  }>();
});

test("a step may return the result of generateText, but not of streamText", async () => {
  const answer = await step("", gives<Awaited<ReturnType<typeof generateText>>>());
  expectTypeOf(answer.text).toEqualTypeOf<string>();
  await step("", gives<Awaited<ReturnType<typeof generateText6>>>());
  await step("", gives<Readonly<Record<string, number>>>());
  // @ts-expect-error: a stream cannot be stored as JSON.
  await step("", gives<ReturnType<typeof streamText>>());
});

const queue = createQueue({
  jobs: defineJobs({ a: defineJob({ payload: z.void() }), b: defineJob({ payload: z.void() }) }),
  messages: { stop: z.void() },
});

test("waitFor with a timeout resolves to true for a void message", () => {
  defineHandlers(queue, {
    a: (context) => context.step.waitFor("stop", "k", { days: 1 }),
    async b({ step: { waitFor, race } }) {
      const heard = await waitFor("stop", "k", { days: 1 });
      expectTypeOf(heard).toEqualTypeOf<true | undefined>();
      const first = await race([waitFor("stop", "k", { days: 1 })]);
      expectTypeOf(first).toEqualTypeOf<true | undefined>();
      const [one] = await Promise.all([waitFor("stop", "k", { days: 1 }), Promise.resolve()]);
      expectTypeOf(one).toEqualTypeOf<true | undefined>();
      const flag: boolean | undefined = await waitFor("stop", "k", { days: 1 });
      // @ts-expect-error: the result may be `true`.
      const nothing: undefined = await waitFor("stop", "k", { days: 1 });
      void [flag, nothing];
      return waitFor("stop", "k", { days: 1 });
    },
  });
});

test("a test may call a defined handler with a context that has no `defer`", () => {
  const handlers = defineHandlers(queue, { a: ({ defer }) => defer(() => {}), b() {} });
  type Before = Omit<HandlerContext<typeof queue.jobs.b, "b", never>, "defer" | "step" | "commit">;
  expectTypeOf<Before & { step: never; commit: never }>().toExtend<
    Parameters<typeof handlers.b>[0]
  >();
});

test("a step's output takes the job's chunks, and a helper need not name their type", () => {
  type None = Record<never, never>;
  const streaming = {} as Step<None, None, unknown, never, string>;
  void streaming("", (_key, { output }) => output.write("text"));
  void streaming.commit("", async (_tx, { output }) => output.write("text"));
  // @ts-expect-error a chunk is a string
  void streaming("", (_key, { output }) => output.write(1));
  // @ts-expect-error the job has no output schema
  void step("", (_key, { output }) => output.write("text"));
  expectTypeOf(streaming).toExtend<typeof step>();
});
