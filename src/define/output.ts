/** The types of a job's output and of its log (ADR 0059). */
import type { Schema, SchemaInput, SchemaOutput } from "./schema.js";

/** The type of chunk that a handler writes: the input of the job's `output` schema. Without one it can write nothing. */
export type ChunkInput<D> = D extends { readonly output: infer W }
  ? W extends Schema
    ? SchemaInput<W>
    : never
  : never;

/** The type of chunk that readers get: the output of that schema. */
export type ChunkOutput<D> = D extends { readonly output: infer W }
  ? W extends Schema
    ? SchemaOutput<W>
    : never
  : never;

/**
 * Where a handler writes what others may read while it runs. The chunks of a step or an attempt that errors are taken
 * back, unless the job fails with that error. A replay repeats none.
 *
 * Output and log are deleted with their job, but no sooner than ten minutes after the last write.
 *
 * A job, or each round of a function that restarts, may write 250,000 chunks and 8 MiB as JSON. Further chunks are left out, and readers are told so.
 */
export interface Output<Chunk = unknown> {
  /**
   * Appends a chunk. It is stored within about 40 ms, and before its step is recorded or the job ends.
   *
   * @throws {QueueError} `INVALID_PAYLOAD` when the job's `output` schema refuses it. `INVALID_OPTION` when the job has
   * no such schema, or after `commit`, when readers have been told that the job is done.
   */
  readonly write: (chunk: Chunk) => void;
  /**
   * Appends each chunk of an async iterable or a web stream, or the text of the AI SDK's `streamText`. Pass its result
   * itself or a UI message stream: its `textStream` hides the model's errors.
   *
   * A UI message stream omits the provider's own finish reason, so it shows an early end only if its last part is left
   * open. If your provider's package closes that part itself, throw unless `await result.rawFinishReason` is set.
   *
   * @throws if the model errors or its reply is cut off. A tool error or the token limit is no failure.
   * @throws what the source or `write` throws, or the reason of `signal` once that aborts. The source is closed then.
   */
  // A method, so that a stand-in which accepts fewer kinds of source still fits.
  pipe(
    this: void,
    source:
      | AsyncIterable<Chunk>
      | ChunkStream<Chunk>
      | ModelReply<Chunk>
      | {
          readonly stream: ModelReply<Chunk>["fullStream"];
          readonly textStream: AsyncIterable<Chunk>;
        },
  ): Promise<void>;
}

/** What `pipe` needs of the result of the AI SDK's `streamText`. */
export interface ModelReply<Chunk> {
  readonly fullStream: AsyncIterable<{ readonly type: string }>;
  /** It is not read. It tells the compiler that the chunks are texts. */
  readonly textStream: AsyncIterable<Chunk>;
}

/** What `pipe` needs of a `ReadableStream`, which is not async iterable in the types of each runtime. */
export interface ChunkStream<Chunk> {
  getReader(): {
    read(): Promise<{ readonly done: true } | { readonly done: false; readonly value: Chunk }>;
    cancel(): Promise<void>;
  };
}

/** How serious a line of a job's log is. */
export type LogLevel = "debug" | "info" | "warn" | "error";

/**
 * A job's own log, which its page in the dashboard shows. It keeps the lines of attempts that errored, and a replay
 * repeats none. No call throws. Message and fields may come in either order, and an error may stand for the fields.
 *
 * A message and its fields are each cut at 4,000 characters. Once the log has 1 MiB, a last line says that the rest is left out.
 */
export type Log = {
  readonly [Level in LogLevel]: (
    ...given: [message: string, fields?: unknown] | [fields: unknown, message?: string]
  ) => void;
};

/** A line of a job's log. */
export interface LogLine {
  /** When it was logged, in ISO 8601, by the worker's clock. */
  readonly at: string;
  readonly level: LogLevel;
  readonly message: string;
  readonly fields?: Readonly<Record<string, unknown>>;
  /** The error that was given as the fields or among them, as a text: its message, its stack and its causes. */
  readonly error?: string;
  /** The step whose function has logged it. */
  readonly step?: string;
  readonly attempt: number;
}
