import { oldChildren } from "../../queries/operate/prune-rows.js";
import { pruneMessages, pruneSteps } from "../../queries/steps/prune-steps.js";
import { MESSAGE_SENT } from "../../queries/steps/send-message.js";
import { CHILD_CANCELLED } from "../../queries/steps/wake-parents.js";
import type { WorkerContext, WorkerFeature } from "../context.js";
import type { HeldJob } from "../hold/held-job.js";
import type { Holdings } from "../hold/holdings.js";
import type { Pass, Pruner } from "../maintenance/pruning.js";
import { createSteps, type RunSteps, type StepsParts } from "./create-steps.js";
import { createEnqueueChildren } from "./enqueue-children.js";
import { mostValueBytes } from "./step-rules.js";
import { stepStatements } from "./step-statements.js";
import { createWaitingJobs } from "./waiting-jobs.js";

/** Gives handlers their steps, wakes the jobs that wait in one, and deletes what is left of them. */
export interface StepsWorker extends WorkerFeature {
  /** The steps of one run of a handler. */
  ofRun(held: HeldJob, holdings: Holdings): RunSteps;
}

/** How long messages are kept, taken or not, in days: a job may begin to wait for them later. */
const MESSAGE_DAYS = 30;

/** Creates the steps of one worker. */
export function stepsWorker(context: WorkerContext): StepsWorker {
  const { tables, settings, maxResultBytes } = context;
  const connection = context.connections.main;
  const waiting = createWaitingJobs(context);
  const statements = stepStatements(tables, settings.retention.keepsJournal, connection);
  const enqueue = createEnqueueChildren({
    ...context,
    connection,
    maxPayloadBytes: maxResultBytes,
  });
  const parts: StepsParts = {
    ...context,
    connection,
    maxValueBytes: context.maxStepBytes,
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
  return {
    ofRun: (held, holdings) => createSteps(parts, held, holdings),
    onNotification(payload) {
      if (payload === MESSAGE_SENT) waiting.messageSent();
      if (payload === CHILD_CANCELLED) waiting.searchSoon();
    },
    afterEnd({ parentId }) {
      if (parentId !== null) waiting.childEnded(parentId);
    },
    prunes(pruner) {
      const pass = pruningSteps(context, pruner);
      return [async () => (waiting.isInUse() ? pass() : undefined)];
    },
  };
}

/** Creates the pass that deletes old children, the steps of deleted jobs, and old messages. */
function pruningSteps({ tables, settings }: WorkerContext, pruner: Pruner): Pass {
  const children = pruner.jobs(settings.retention.childrenMs, oldChildren);
  const orphanedSteps = pruneSteps(tables);
  const oldMessages = pruneMessages(tables);
  let lastStep = 0;
  return async () => {
    for (const pass of children) await pass();
    for (let goesOn = true; goesOn && !pruner.isStopped(); ) {
      const { last, deleted } = await orphanedSteps(pruner.connection, lastStep);
      lastStep = last;
      // Where nothing is to be deleted, the rest has time until the next minute: 100,000 jobs may sleep.
      goesOn = last > 0 && deleted > 0;
    }
    for (let goesOn = true; goesOn && !pruner.isStopped(); )
      goesOn = (await oldMessages(pruner.connection, MESSAGE_DAYS)) > 0;
  };
}
