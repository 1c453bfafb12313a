import type { Executor } from "../../drizzle/executor.js";
import type { QueueEvent } from "../../instrumentation/instrumentation.js";
import type { QueueWork } from "../../instrumentation/listener.js";
import type { ErrorClasses } from "../../registry/error-classes.js";
import type { JobMap } from "../../registry/job-definition.js";
import type { MessageMap } from "../../registry/messages.js";
import type { QueueLimits } from "../../registry/queue-limits.js";
import type { TableNames } from "../../tables/table-names.js";
import type { GuardedTransaction } from "../attempt/guarded-transaction.js";
import type { Duties } from "../duties.js";
import type { HeldJob } from "../hold/held-job.js";
import type { CheckedSettings } from "../worker-options.js";
import { createSteps, type RunSteps, type StepsParts } from "./create-steps.js";
import { createEnqueueChildren } from "./enqueue-children.js";
import { mostValueBytes } from "./step-rules.js";
import { stepStatements } from "./step-statements.js";
import { createWaitingJobs, type WaitingJobs } from "./waiting-jobs.js";
import { waitingStatements } from "./waiting-statements.js";

export interface WorkerStepsOptions extends Pick<StepsParts, "leave" | "connection" | "deadline"> {
  readonly tables: TableNames;
  readonly jobs: JobMap;
  readonly limits: QueueLimits;
  readonly messages: MessageMap;
  readonly maxResultBytes: number;
  readonly maxStepBytes: number;
  readonly errorClasses: ErrorClasses;
  readonly settings: CheckedSettings;
  readonly duties: Duties;
  readonly transact: GuardedTransaction;
  /** Gives the connection for what no claim is to wait for. */
  readonly aside: () => Executor;
  /** Gives the jobs that the worker holds. */
  readonly held: () => Iterable<HeldJob>;
  /** Called once, when the worker learns that there are steps. */
  readonly onInUse: () => void;
  readonly emit: ((event: QueueEvent) => void) | undefined;
  readonly follow: ((work: QueueWork) => void) | undefined;
}

/** The steps of a worker's jobs. */
export interface WorkerSteps {
  /** The steps of one run of a handler. */
  of(held: HeldJob): RunSteps;
  readonly waiting: WaitingJobs;
}

/** Wires them together for one worker. */
export function createWorkerSteps(options: WorkerStepsOptions): WorkerSteps {
  const { tables, messages, maxResultBytes } = options;
  const { pollIntervalMs } = options.settings;
  const hasMessages = Object.keys(messages).length > 0;
  const waiting = createWaitingJobs({
    duties: options.duties,
    messagePollMs: hasMessages ? pollIntervalMs : Number.POSITIVE_INFINITY,
    stepsInHand: () => new Set([...options.held()].filter(isOpen).map(({ job }) => job.parentId)),
    watchPollMs: pollIntervalMs,
    onInUse: options.onInUse,
    ...waitingStatements(tables, options.aside, hasMessages),
  });
  const statements = stepStatements(
    tables,
    options.settings.retention.keepsJournal,
    options.connection,
  );
  const enqueue = createEnqueueChildren({ ...options, maxPayloadBytes: maxResultBytes });
  const parts: StepsParts = {
    ...options,
    maxValueBytes: options.maxStepBytes,
    maxBytesOfJob: mostValueBytes(maxResultBytes),
    unlistedClasses: new Set(),
    statements: {
      ...statements,
      // Only a step that is taken counts: a copy of a handler's context asks for `step` too.
      async load(executor, attempt) {
        const steps = await statements.load(executor, attempt);
        waiting.use();
        return steps;
      },
    },
    async enqueue(parent, children, write) {
      const enqueued = await enqueue(parent, children, write);
      if (enqueued.hadSome) waiting.watch(enqueued.step.id);
      return enqueued;
    },
  };
  return { of: (held) => createSteps(parts, held), waiting };
}

/** After a commit or an abort, a job may have ended while its handler goes on. */
const isOpen = ({ commit, abortReason }: HeldJob): boolean =>
  commit === "none" && abortReason === undefined;
