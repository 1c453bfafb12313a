/** `queue.watch`: tells a browser of a job by server-sent events. Loaded at the first call. */
import { checkBoolean, refuseUnknownOptions } from "../../base/options.js";
import { after } from "../../base/time.js";
import type { JobMap } from "../../define/job-definition.js";
import type { AnswerParts, Answers, WatchedJob, WatchOptions } from "./define.js";
import { followJob } from "./follow-job.js";
import type { SeenJob } from "./sql.js";

const WHO = "watch()";
/** The id of the last message. A browser names it when it connects again. */
const ENDED = "ended";
/** How soon a browser connects again, in milliseconds. */
const RETRY_MS = 1_000;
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
  [db, id, options = {}]: Parameters<Answers<JobMap>["watch"]>,
  request: Request | undefined,
): Response {
  checkWatch(options);
  if (request?.headers.get("last-event-id") === ENDED) return new Response(null, { status: 204 });

  const endings: (() => void)[] = [];
  const finish = (error?: unknown): void => {
    for (const end of endings.splice(0)) end();
    stream.end(error);
  };
  const stream = createMessageStream(finish);
  let told = "";
  const hear = (seen: SeenJob | "missing"): void => {
    const job = watchedJob(id, seen, options);
    const text = JSON.stringify(job);
    if (text === told) return;
    told = text;
    const retryMs = job.hasEnded && request === undefined ? LATE_MS : RETRY_MS;
    const ended = job.hasEnded ? `id: ${ENDED}\n` : "";
    stream.send(`retry: ${retryMs}\n${ended}data: ${text}\n\n`);
    if (job.hasEnded) finish();
  };
  const follower = { id, name: null, key: undefined, wantsAll: true, hear, fail: finish };
  endings.push(followJob(parts, WHO, db, follower), after(LIFETIME_MS, finish));
  const beat = setInterval(stream.beat, HEARTBEAT_MS);
  endings.push(() => clearInterval(beat));
  // A server may send the headers only with the first bytes of the body.
  stream.beat();
  request?.signal.addEventListener("abort", () => finish(), { once: true });
  if (request?.signal.aborted === true) finish();
  return new Response(stream.body, { headers: HEADERS });
}

function checkWatch(options: WatchOptions): void {
  refuseUnknownOptions(WHO, options, ["showResult", "showError"]);
  const { showResult = false, showError = false } = options;
  checkBoolean(`${WHO}: showResult`, showResult);
  checkBoolean(`${WHO}: showError`, showError);
}

/** What the browser hears. An error or a result may hold what is not meant for it. */
function watchedJob(
  id: number,
  seen: SeenJob | "missing",
  { showResult, showError }: WatchOptions,
): WatchedJob {
  if (seen === "missing") return { id, status: "deleted", hasEnded: true, progress: null };
  const { status, progress, result, error } = seen;
  return {
    id,
    status,
    hasEnded: status !== "queued" && status !== "running",
    progress,
    ...(showResult === true && { result }),
    ...(showError === true && { error }),
  };
}

/** The body of an answer to which messages are added while it is being read. */
interface MessageStream {
  readonly body: ReadableStream<Uint8Array>;
  /** Sends a message. While the reader is slow, only the latest one waits. */
  send(message: string): void;
  /** Sends a comment, which nobody hears, unless a message waits anyway. */
  beat(): void;
  /** Ends the body behind the last message, or with an error. */
  end(error?: unknown): void;
}

/**
 * Creates a body.
 *
 * @param onLeft Called when the reader has gone.
 */
function createMessageStream(onLeft: () => void): MessageStream {
  const encoder = new TextEncoder();
  let controller: ReadableStreamDefaultController<Uint8Array> | undefined;
  let next: string | undefined;
  let isOver = false;

  const flush = (): void => {
    if (controller === undefined) return;
    if (next !== undefined && (controller.desiredSize ?? 0) > 0) {
      const message = encoder.encode(next);
      // First: the stream asks for more before `enqueue` returns.
      next = undefined;
      controller.enqueue(message);
    }
    if (!isOver || next !== undefined) return;
    controller.close();
    controller = undefined;
  };

  const body = new ReadableStream<Uint8Array>({
    start(given) {
      controller = given;
    },
    pull: flush,
    cancel() {
      controller = undefined;
      onLeft();
    },
  });
  const send = (message: string): void => {
    next = message;
    flush();
  };
  return {
    body,
    send,
    beat() {
      if (next === undefined) send(":\n\n");
    },
    end(error) {
      isOver = true;
      if (error === undefined) return flush();
      controller?.error(error);
      controller = undefined;
    },
  };
}
