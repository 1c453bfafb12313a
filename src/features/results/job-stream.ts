/** `queue.watch`: tells of a job by server-sent events, or in a `for await`. Loaded at the first call. */
import { after } from "../../base/time.js";
import type { AnswerParts, WatchArguments, WatchedJob } from "./define.js";
import { type Update, watchJob } from "./watch-job.js";

/** The id of the last message. A browser names it when it connects again. */
const ENDED = "ended";
/** How soon a browser connects again, in milliseconds. */
const RETRY_MS = 1_000;
/** The same when we have closed a connection for its age: output should not stall. */
const AT_ONCE_MS = 50;
/** The same after the end, if nobody can tell it to stop: a day. */
const LATE_MS = 86_400_000;
/** Servers and proxies close a connection on which nothing was sent for a while: `Bun.serve` after ten seconds. */
const HEARTBEAT_MS = 5_000;
/**
 * How long a connection lasts, in milliseconds. Then the browser connects again. Not every server tells when a
 * browser has gone, and its streams would go on until the job ends.
 */
const LIFETIME_MS = 300_000;

const HEADERS = {
  "content-type": "text/event-stream",
  // Whoever compresses the stream holds messages back.
  "cache-control": "no-cache, no-transform",
  // nginx collects answers otherwise.
  "x-accel-buffering": "no",
};

/**
 * Answers a browser that follows a job, as `JobWatch.toResponse` describes it.
 *
 * Whenever a stream ends, the browser connects again. Only the status 204 ends that.
 */
export function jobStream(
  parts: AnswerParts,
  tenant: string | null,
  given: WatchArguments,
  request: Request | undefined,
): Response {
  const lastId = request?.headers.get("last-event-id");
  const encoder = new TextEncoder();
  const eventOf = ({ json, hasEnded, position }: Update): Uint8Array => {
    const retryMs = hasEnded && request === undefined ? LATE_MS : RETRY_MS;
    const id = hasEnded ? ENDED : position;
    return encoder.encode(`retry: ${retryMs}\n${id ? `id: ${id}\n` : ""}data: ${json}\n\n`);
  };
  const watch = watchJob(parts, tenant, given, { messageOf: eventOf, lastId });
  if (lastId === ENDED) {
    watch.end();
    return new Response(null, { status: 204 });
  }
  const beat = (): void => watch.sendIfIdle(encoder.encode(":\n\n"));
  const beats = setInterval(beat, HEARTBEAT_MS);
  const callOff = after(LIFETIME_MS, () => {
    if (given[2]?.showOutput) watch.sendIfIdle(encoder.encode(`retry: ${AT_ONCE_MS}\n\n`));
    watch.end();
  });
  watch.atEnd(() => clearInterval(beats), callOff);
  // A server may send the headers only with the first bytes of the body.
  beat();
  watch.endAt(request?.signal);
  watch.endAt(given[2]?.signal);
  return new Response(watch.stream, { headers: HEADERS });
}

/** Gives the messages that a browser would get, as `JobWatch` describes it. */
export async function* jobUpdates(
  parts: AnswerParts,
  tenant: string | null,
  given: WatchArguments,
): AsyncGenerator<WatchedJob> {
  const watch = watchJob(parts, tenant, given, { messageOf: (update) => update });
  const signal = given[2]?.signal;
  watch.endAt(signal);
  try {
    for (const reader = watch.stream.getReader(); ; ) {
      const { value } = await reader.read();
      signal?.throwIfAborted();
      if (value === undefined) return;
      yield JSON.parse(value.json);
      if (value.hasEnded) return;
    }
  } finally {
    watch.end();
  }
}
