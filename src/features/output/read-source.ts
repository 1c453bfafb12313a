/** Reads what a handler gives to `output.pipe`. */
import { invalidOption } from "../../base/options.js";
import type { ChunkStream, ModelReply, Output } from "../../define/output.js";

type Source = Parameters<Output["pipe"]>[0];

/** A part of a model's reply. `streamObject` has its text in `textDelta`. */
interface Part {
  readonly type: string;
  readonly text?: string;
  readonly textDelta?: string;
  readonly error?: unknown;
  readonly reason?: string;
  readonly finishReason?: string;
}

const isReply = (source: Source): source is ModelReply<unknown> => "fullStream" in Object(source);

/**
 * Gives the chunks of a source, and closes it if they are not read to the end.
 *
 * @throws the reason of `signal` as soon as that aborts, also if the source is silent or ends quietly for it.
 */
export const chunksOf = (source: Source, signal: AbortSignal): AsyncIterable<unknown> =>
  isReply(source) ? textOf(read(source.fullStream, signal)) : read(source, signal);

/** The AI SDK tells of an error or an abort by a part, and then ends its streams as if all were well. */
async function* textOf(parts: AsyncIterable<unknown>): AsyncGenerator {
  for await (const part of parts as AsyncIterable<Part>) {
    if (part.type === "error") throw part.error;
    if (part.type === "abort" || part.finishReason === "error")
      throw new Error(
        `The model's reply was cut off: ${part.reason ?? part.finishReason ?? "abort"}`,
      );
    if (part.type === "text-delta") yield part.text ?? part.textDelta;
  }
}

/** The reader of a stream, or an iterator in that shape. */
function readerOf(source: Source): ReturnType<ChunkStream<unknown>["getReader"]> {
  const given: Partial<ChunkStream<unknown> & AsyncIterable<unknown>> = Object(source);
  // A stream's iterator would not close it before a pending read has ended.
  if (given.getReader !== undefined) return given.getReader();
  const iterator = given[Symbol.asyncIterator]?.();
  if (iterator === undefined)
    throw invalidOption("output.pipe(): source", "an async iterable or a ReadableStream", source);
  return {
    read: async () => {
      const { done = false, value } = await iterator.next();
      return { done, value };
    },
    cancel: async () => void (await iterator.return?.()),
  };
}

async function* read(source: Source, signal: AbortSignal): AsyncGenerator {
  const reader = readerOf(source);
  // No race with one promise for the abort, which would keep each chunk in memory.
  let interrupt: ((reason: unknown) => void) | undefined;
  const onAbort = (): void => interrupt?.(signal.reason);
  signal.addEventListener("abort", onAbort);
  try {
    for (;;) {
      signal.throwIfAborted();
      const next = await new Promise<Awaited<ReturnType<typeof reader.read>>>((resolve, reject) => {
        interrupt = reject;
        reader.read().then(resolve, reject);
      });
      if (next.done) return signal.throwIfAborted();
      yield next.value;
    }
  } finally {
    signal.removeEventListener("abort", onAbort);
    reader.cancel().catch(() => undefined);
  }
}
