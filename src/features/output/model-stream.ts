/**
 * Detects incomplete model replies. The AI SDK reports a failure as a stream part and then ends the
 * stream normally.
 */

/** A part of a model's reply, or a chunk of a UI message stream. */
interface StreamPart {
  readonly type?: string;
  readonly text?: string;
  /** The text of a `streamObject` part. */
  readonly textDelta?: string;
  readonly error?: unknown;
  /** The error message in a UI message stream. */
  readonly errorText?: string;
  readonly reason?: string;
  readonly finishReason?: string;
  /** The provider's own finish reason. UI message streams and `streamObject` omit it. */
  readonly rawFinishReason?: string;
}

const truncatedReplyError = (reason = "it ended without a known finish reason"): Error =>
  new Error(`The model's reply was cut off: ${reason}`);

/** The finish reasons with which a model ends its reply on purpose. The SDK may add others. */
const COMPLETE_FINISH_REASONS: readonly string[] = [
  "stop",
  "tool-calls",
  "length",
  "content-filter",
];

/**
 * Throws if this part of an AI SDK stream reports an error, an abort or a truncated reply. Errors
 * of tool calls are ignored, since the model can recover from them.
 */
function throwIfFailed(part: StreamPart): void {
  const { type, finishReason } = part;
  if (type === "error") throw "error" in part ? part.error : truncatedReplyError(part.errorText);
  if (type === "abort" || finishReason === "error")
    throw truncatedReplyError(part.reason ?? finishReason ?? "abort");
  if (type === "finish") throwIfUnfinished(part);
}

function throwIfUnfinished({ finishReason, rawFinishReason }: StreamPart): void {
  // A finish chunk that the app writes to a UI message stream may have no reason.
  if (finishReason === undefined) return;
  if (finishReason === "other") {
    if (!rawFinishReason) throw truncatedReplyError();
  } else if (!COMPLETE_FINISH_REASONS.includes(finishReason))
    throw truncatedReplyError(finishReason);
}

/** Yields the text of a result of `streamText` or `streamObject`. */
export async function* readModelText(parts: AsyncIterable<unknown>, reply: object): AsyncGenerator {
  const isObject = "partialObjectStream" in reply && "object" in reply;
  let hasFinished = false;
  for await (const part of parts as AsyncIterable<StreamPart>) {
    // "other" may mean a truncated reply. Awaiting `reply.object` throws if so.
    if (isObject && part.finishReason === "other") await reply.object;
    else throwIfFailed(part);
    hasFinished ||= part.type === "finish";
    if (part.type === "text-delta") yield part.text ?? part.textDelta;
  }
  // Unlike `streamText`, `streamObject` adds no finish part if the provider sends none.
  if (isObject && !hasFinished) throw truncatedReplyError();
}

/** The chunk types that a UI message stream can have before its first model call. */
const PRE_MODEL_CALL_CHUNK_TYPES = /^(start$|message-metadata$|(data|text|reasoning|source)-)/;
/** AI SDK chunk types that start or continue a block, which a later chunk must end. */
const MID_BLOCK_CHUNK_TYPES = /^(text|reasoning|tool-input)-(start|delta)$/;

const getPartType = ({ type }: StreamPart): string => (typeof type === "string" ? type : "");

const isUiStreamError = (part: StreamPart): boolean =>
  part.type === "error" && typeof part.errorText === "string" && Object.keys(part).length === 2;

const startsModelCall = (part: StreamPart): boolean =>
  part.type === "start-step" && ("warnings" in part || Object.keys(part).length === 1);

const isErrorBeforeModelCall = (part: StreamPart, previousType: string): boolean =>
  isUiStreamError(part) ||
  (previousType === "start" && (part.type === "abort" || part.error instanceof Error));

/**
 * True for a finish reason of "other" in an AI SDK UI message stream, where it does not reveal
 * whether the reply was complete. Such a stream is recognized by its missing `totalUsage`.
 */
const isAmbiguousFinish = (part: StreamPart): boolean =>
  part.finishReason === "other" && !("totalUsage" in part);

/**
 * Creates a function that detects whether a stream comes from the AI SDK. A chunk's `type` is not
 * proof, since an app may use the same values. The proof is the start of a model call, or an SDK
 * error that follows only chunks which the SDK could have sent.
 */
function createAiSdkDetector(): (part: StreamPart, previousType: string) => boolean {
  let isFromSdk = false;
  let isInPreamble = true;
  return (part, previousType) => {
    isFromSdk ||=
      startsModelCall(part) || (isInPreamble && isErrorBeforeModelCall(part, previousType));
    isInPreamble &&= PRE_MODEL_CALL_CHUNK_TYPES.test(getPartType(part));
    return isFromSdk;
  };
}

/**
 * Passes a stream's chunks through, and throws if it is an AI SDK stream that failed or was
 * truncated.
 */
export async function* throwOnAiError(chunks: AsyncIterable<unknown>): AsyncGenerator {
  const isFromSdk = createAiSdkDetector();
  let isTruncated = false;
  let previousType = "";
  for await (const chunk of chunks) {
    const part: StreamPart = Object(chunk);
    if (isFromSdk(part, previousType)) {
      if (part.type === "finish-step") isTruncated = MID_BLOCK_CHUNK_TYPES.test(previousType);
      if (isTruncated || !isAmbiguousFinish(part)) throwIfFailed(part);
      if (part.type === "finish") isTruncated = false;
    }
    previousType = getPartType(part);
    yield chunk;
  }
  // A stream created with the AI SDK's `sendFinish: false` has no finish chunk to check above.
  if (isTruncated) throw truncatedReplyError();
}
