import type { Queue } from "drizzle-queue";
import { runHandler } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { type EventError, eventErrorWithStack } from "../../src/base/event-error.js";
import type { QueueEvent } from "../../src/base/events.js";
import type { JobMap } from "../../src/define/job-definition.js";
import type { HandlerEnd } from "../../src/testing/handler-end.js";
import type { Fixture } from "../support/fixture.js";

/** The outcome of an attempt, normalized so that `runHandler` and a worker can be compared. */
export interface NormalizedOutcome {
  readonly kind: HandlerEnd["kind"];
  /** The error that ended the attempt, or that the handler threw after its commit. */
  readonly error?: string;
  readonly delayMs?: number;
}

export interface AttemptSpec {
  readonly queue: Queue<JobMap>;
  readonly name: string;
  readonly payload: unknown;
  readonly options?: object;
  // oxlint-disable-next-line typescript/no-explicit-any -- handlers of many jobs in one list
  readonly handler: (context: any) => unknown;
}

const formatError = ({ name, message, code }: EventError): string =>
  // Prefer the code, because library messages contain the job id, which is always 1 in
  // `runHandler`.
  code === undefined ? `${name}: ${message}` : `${name} ${code}`;

/** Runs the attempt with `runHandler`. */
export async function runInTestKit(
  fixture: Fixture,
  spec: AttemptSpec,
  overrides: object = {},
): Promise<HandlerEnd> {
  const { queue, name, payload, options = {}, handler } = spec;
  return runHandler({
    queue,
    db: fixture.db,
    name,
    payload: payload as never,
    options,
    handlers: { [name]: handler } as never,
    ...overrides,
  }) as Promise<HandlerEnd>;
}

export function normalizeOutcome(end: HandlerEnd): NormalizedOutcome {
  switch (end.kind) {
    case "done":
      return {
        kind: end.kind,
        ...(end.errorAfterCommit && { error: formatError(end.errorAfterCommit) }),
      };
    case "retry":
      return {
        kind: end.kind,
        error: formatError(eventErrorWithStack(end.error)),
        delayMs: end.delayMs,
      };
    case "fail":
      return { kind: end.kind, error: formatError(eventErrorWithStack(end.error)) };
    case "snooze":
      return { kind: end.kind, delayMs: end.delayMs };
    case "release":
    case "cancel":
    case "lost":
      return { kind: end.kind };
  }
}

const OUTCOME_BY_EVENT = {
  "job.done": "done",
  "attempt.errored": "retry",
  "job.failed": "fail",
  "job.snoozed": "snooze",
  "job.released": "release",
  "job.cancelled": "cancel",
  "lease.lost": "lost",
} as const;

type OutcomeEvent = Extract<QueueEvent, { readonly type: keyof typeof OUTCOME_BY_EVENT }>;
const isOutcomeEvent = (event: QueueEvent): event is OutcomeEvent =>
  Object.hasOwn(OUTCOME_BY_EVENT, event.type);

/** Runs the attempt on a dedicated worker. `onStart` receives a function that stops the worker. */
export async function runOnWorker(
  fixture: Fixture,
  { queue, name, payload, options = {}, handler }: AttemptSpec,
  onStart: (stop: () => void) => void = () => undefined,
): Promise<NormalizedOutcome> {
  let errorAfterCommit: EventError | undefined;
  let onEnd = (_event: OutcomeEvent): void => {};
  const ended = new Promise<OutcomeEvent>((resolve) => {
    onEnd = resolve;
  });
  const worker = createWorker({
    queue,
    db: fixture.db,
    only: [name],
    handlers: { [name]: handler } as never,
    concurrency: 1,
    pollInterval: { milliseconds: 10 },
    instrumentation: {
      event(event) {
        if (event.type === "handler.errored_after_commit") errorAfterCommit = event.error;
        if (isOutcomeEvent(event)) onEnd(event);
      },
    },
  });
  onStart(() => void worker.stop({ gracePeriod: { seconds: 0 } }));
  await queue.enqueueNow(fixture.db, name, payload as never, options as never);
  await worker.start();
  const end = await ended;
  await worker.stop({ gracePeriod: { seconds: 1 } });
  const error = errorAfterCommit ?? ("error" in end ? end.error : undefined);
  return {
    kind: OUTCOME_BY_EVENT[end.type],
    ...(error && { error: formatError(error) }),
    ...("retryInMs" in end && { delayMs: end.retryInMs }),
    ...("delayMs" in end && { delayMs: end.delayMs }),
  };
}
