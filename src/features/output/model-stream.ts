/** Detects incomplete replies of the AI SDK, which reports a failure as a part and then ends its streams normally. */

/** A part of a model's reply, or a chunk of a UI message stream. */
interface Part {
  readonly type?: string;
  readonly text?: string;
  /** The text, in `streamObject`. */
  readonly textDelta?: string;
  readonly error?: unknown;
  /** The error, in a UI message stream. */
  readonly errorText?: unknown;
  readonly reason?: string;
  readonly finishReason?: string;
  /** The provider's own finish reason. UI message streams and `streamObject` omit it. */
  readonly rawFinishReason?: string;
}

const cutOff = (reason = "it ended without a known finish reason"): Error =>
  new Error(`The model's reply was cut off: ${reason}`);

/** Tool errors have part types of their own and pass, since the model can recover from them. */
function throwIfFailed(part: Part): void {
  const { type, finishReason } = part;
  if (type === "error") throw part.error;
  if (type === "abort" || finishReason === "error")
    throw cutOff(part.reason ?? finishReason ?? "abort");
  if (type === "finish" && finishReason === "other" && !part.rawFinishReason) throw cutOff();
}

/** Yields the text of a result of `streamText` or `streamObject`. */
export async function* textOf(parts: AsyncIterable<unknown>, result: object): AsyncGenerator {
  const isObject = "partialObjectStream" in result && "object" in result;
  let hasFinished = false;
  for await (const part of parts as AsyncIterable<Part>) {
    // `object` rejects if the JSON is incomplete.
    if (isObject && part.finishReason === "other") await result.object;
    else throwIfFailed(part);
    hasFinished ||= part.type === "finish";
    if (part.type === "text-delta") yield part.text ?? part.textDelta;
  }
  // Unlike `streamText`, `streamObject` adds no finish part if the provider sends none.
  if (isObject && !hasFinished) throw cutOff();
}

/**
 * Yields the chunks of any stream, and checks those of the SDK. An app's own chunks may have the type "error" too, so
 * the SDK is recognized by `errorText`, by "start-step", or by a request that fails right after "start".
 */
export async function* checkChunks(chunks: AsyncIterable<unknown>): AsyncGenerator {
  let isFromSdk = false;
  let previous: Part | undefined;
  for await (const chunk of chunks) {
    const part: Part = Object(chunk);
    if (part.type === "error" && typeof part.errorText === "string") throw cutOff(part.errorText);
    const failsAtStart =
      previous?.type === "start" && (part.type === "abort" || part.error instanceof Error);
    isFromSdk ||= part.type === "start-step" || failsAtStart;
    if (isFromSdk) throwIfFailed(part);
    previous = part;
    yield chunk;
  }
}
