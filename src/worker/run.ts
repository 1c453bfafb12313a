import { listeningIn } from "../context/capture-context.js";
import { isFatal } from "../postgres/fatal-error.js";
import { writingTransact } from "../postgres/writing-transact.js";
import type { ClaimedJob } from "../queries/claim/claimed-row.js";
import { failLostJobs } from "../queries/claim/fail-lost-jobs.js";
import { workerRow } from "../queries/server/register-worker.js";
import type { FollowUp } from "../queries/settle/follow-ups.js";
import { monotonicMs } from "../time/clock.js";
import { workerActivity } from "./activity/worker-activity.js";
import { followAttempts } from "./attempt/follow-attempts.js";
import { createGuardedTransaction } from "./attempt/guarded-transaction.js";
import { createJobRunner } from "./attempt/job-runner.js";
import { createProgressReports } from "./attempt/progress-reports.js";
import { watchFunctions } from "./attempt/watched-functions.js";
import { checkDatabase } from "./check-database.js";
import { inheritedPlans, limitedPlans } from "./claim/claim-limits.js";
import { createClaimPlans } from "./claim/claim-plans.js";
import { confirmingStarts } from "./claim/confirming-starts.js";
import { createUnreadableJobs } from "./claim/unreadable-jobs.js";
import type { WorkerContext, WorkerFeature, WorkerSetup } from "./context.js";
import { createDuties } from "./duties.js";
import { eventAttempt } from "./hold/held-job.js";
import { createHoldings } from "./hold/holdings.js";
import { keepLeases } from "./hold/keep-leases.js";
import { createJobLoops } from "./job-loops.js";
import { createArrivals } from "./listen/arrivals.js";
import { createPausedQueues } from "./listen/paused-queues.js";
import type { WakeUp } from "./listen/wake-up.js";
import { createWorkerWakeUp } from "./listen/worker-wake-up.js";
import { followUpCancelledJobs } from "./maintenance/cancelled-jobs.js";
import { createMaintenance } from "./maintenance/maintenance.js";
import { orderJobs } from "./maintenance/order-jobs.js";
import { createWorkerRest } from "./rest/worker-rest.js";
import { servedJobs } from "./served-jobs.js";
import { createWorkerSteps } from "./steps/worker-steps.js";
import { type StopReport, stopRun } from "./stop-worker.js";
import { createWorkerConnections } from "./worker-connections.js";
import { createWorkload, type Workload } from "./workload.js";

/** A worker between its start and its stop. */
export interface Run {
  readonly workload: Workload;
  start(): Promise<void>;
  stop(gracePeriodMs: number): Promise<StopReport>;
}

/** Wires the parts of a worker together. */
export function createRun(options: WorkerSetup): Run {
  const { workerId, tables, jobs, names, settings } = options;
  const { inContext } = options;
  // What happens within a run of a handler is told in the context of that run, all else in the worker's.
  const { emit: emitInRun, around } = followAttempts(options.follow, options.emit);
  const emit = listeningIn(inContext, emitInRun);
  const served = servedJobs(jobs, names);
  const connections = createWorkerConnections({
    ...options,
    throughPooler: settings.throughPooler,
    shortestLeaseMs: served.shortestLeaseMs,
    onWritable: () => loops.notice(),
    isResting: () => rest.isResting(),
    emit,
  });
  const { main, listen, renewal, access, over } = connections;
  let isStopping = false;
  let graceEndsAtMs = Number.POSITIVE_INFINITY;
  let wholeMs = Number.POSITIVE_INFINITY;
  const report: typeof connections.report = (statement, error, retryInMs) => {
    if (!isStopping) connections.report(statement, error, retryInMs);
  };
  const rest = createWorkerRest({
    ...options,
    emit,
    connections,
    parts: () => ({ workload, duties, wakeUp }),
    onError: (error, retryInMs) => report("rest", error, retryInMs),
  });
  let loopsEnded: Promise<void> | undefined;
  const duties = createDuties({ createAlarm: rest.createAlarm, onError: report });
  const activity = workerActivity(options, duties, () => over("aside"), report);
  const unreadable = createUnreadableJobs(emit);
  const arrivals = createArrivals();
  const transact = createGuardedTransaction({
    db: options.db,
    transact: writingTransact(options.driver, access.ask),
    own: main,
  });
  /** Looks at once for jobs that may lie anywhere before the scan positions. */
  const scanFully = (): void => {
    plan.scanFully();
    loops.notice();
  };
  /** Looks at once for jobs that no notification has named. */
  const poll = (): void => {
    plan.poll();
    loops.notice();
  };
  const claims = { poll, scanFully, expect: (dueMs: number) => loops.expect(dueMs) };
  const context: WorkerContext = { ...options, emit, connections, over, report, duties, claims };
  const features: readonly WorkerFeature[] = [];
  const steps = createWorkerSteps({
    ...context,
    emit: emitInRun,
    transact,
    duties,
    connection: main,
    aside: () => over("aside"),
    held: () => holdings.all(),
    leave: (held, outcome) => holdings.leave(held, outcome),
    deadline: () => ({ atMs: Math.min(graceEndsAtMs, options.drainEndsAtMs()), wholeMs }),
    onInUse: scanFully,
  });
  const reports = createProgressReports(tables, () => over("short"), report);
  /** A claimed job has left this worker: its place in a limit is free, and its parent may go on. */
  const onLeft = (job: ClaimedJob): void => {
    plan.freed(job.queue);
    if (job.parentId !== null) steps.waiting.childEnded(job.parentId);
  };
  const onFollowUp = ({ id, name, queue, orderingKey: key, created }: FollowUp): void => {
    emit?.({ type: "job.enqueued", jobId: id, jobName: name, queue, created });
    if (key !== null) ordering.ended({ queue, key });
  };
  const onCancelled = followUpCancelledJobs({
    ...options,
    duties,
    connection: () => over("aside"),
    onFollowUp(followUp) {
      onFollowUp(followUp);
      loops.expect(monotonicMs());
    },
  });
  const holdings = createHoldings({
    ...options,
    concurrency: settings.concurrency,
    shortestLeaseMs: served.shortestLeaseMs,
    maxPayloadBytes: options.maxResultBytes,
    retention: settings.retention.onDone,
    journalWorker: settings.retention.keepsJournal ? workerId : undefined,
    jobs: watchFunctions(jobs, emit),
    runJob: around(
      createJobRunner({
        ...options,
        processedKeysMs: settings.retention.processedKeysMs,
        transact,
        steps: steps.of,
        progress: (held, given) => inContext(() => reports.report(held, given)),
        isReadOnly: access.ask,
        onUnreadable: options.isAlone ? undefined : unreadable.met,
        emit: emitInRun,
      }),
    ),
    yieldsTo: () => plan.yieldsTo(),
    isPaused: (queue) => pauses.isPaused(queue),
    isBounded: (queue) => options.limits[queue]?.running !== undefined,
    canSettle: () => main.isConnected() && !access.isReadOnly(),
    onChange: () => loops.notice(),
    onClaimed(count) {
      arrivals.observe(count);
      if (count > 0) rest.stir();
    },
    activity,
    onOrderedEnd: (key) => ordering.ended(key),
    onLeft,
    onCancelled,
    emit,
  });
  const pauses = createPausedQueues({
    workerId,
    queues: settings.queues,
    onPaused: holdings.withdraw,
    // Jobs that were given back at the pause lie before the scan positions: they had been claimed.
    onResumed: scanFully,
    emit,
  });
  const planOptions = {
    ...served,
    ...settings,
    workerId,
    hasOtherConnection: connections.hasTwo,
    held: holdings.ids,
    pollsClosely: () => wakeUp?.pollsClosely() ?? arrivals.isFrequent(),
    arrivalGapMs: arrivals.gapMs,
    hasPausedQueues: () => pauses.open().length < settings.queues.length,
  };
  const plan = createClaimPlans(planOptions, limitedPlans(planOptions, options.limits));
  const failLost = failLostJobs(served.followed ?? []);
  const take = confirmingStarts({
    tables,
    duties,
    holdings,
    connection: () => over("short"),
    onUnused: poll,
  });
  const loops = createJobLoops({
    ...options,
    createAlarm: rest.createAlarm,
    processedKeysMs: settings.retention.processedKeysMs,
    over,
    plan,
    holdings,
    completed: (request) => failLost(unreadable.avoid(request)),
    onClaimed(answer, sentAtMs, request) {
      activity?.claimed(answer, sentAtMs);
      if (answer.paused !== undefined)
        pauses.learn(answer.paused, sentAtMs, plan.queuesOf(request));
      // First: a handler that blocks the event loop at once is to be noticed too.
      if (answer.jobs.length + answer.ended.length > 0) keeper.watch();
      take(answer, sentAtMs, request);
    },
    onPutBack(job, isCancelled) {
      if (isCancelled) emit?.({ type: "job.cancelled", ...eventAttempt({ job }) });
      if (job.orderingKey !== null) ordering.ended({ queue: job.queue, key: job.orderingKey });
      onLeft(job);
    },
    onFollowUp,
    onError: connections.report,
  });
  const keeper = keepLeases({ tables, holdings, renewal, emit, report });
  const maintenance = createMaintenance({
    tables,
    retention: settings.retention,
    connection: connections.hasTwo ? listen : main,
    isAtOnce: settings.databaseSleepMs !== undefined,
    onError: report,
    usesSteps: steps.waiting.isInUse,
    emit,
  });
  duties.add(maintenance);
  const ordering = orderJobs({
    ...options,
    pollIntervalMs: settings.pollIntervalMs,
    duties,
    connection: () => over("aside"),
    // One claim may be under way, and another one leave before this is written.
    claims: () => ({ pairs: plan.pairs(), names, inFront: 2 * holdings.mostClaimed() }),
    onFreed: () => loops.expect(monotonicMs()),
  });
  const workload = createWorkload({ holdings, loops, duties, poll });
  const wakeUp: WakeUp | undefined = createWorkerWakeUp({
    ...options,
    connection: listen,
    pauses,
    arrivals,
    hasFreeSlot: holdings.hasFreeSlot,
    isResting: rest.isResting,
    onMessage: steps.waiting.messageSent,
    onChildCancelled: steps.waiting.searchSoon,
    onCancelled,
    // PGlite delivers a notification in the context of its sender.
    onWake: (job) =>
      inContext(() => {
        loops.wake(job);
        ordering.searchSoon();
      }),
    onPoll() {
      poll();
      ordering.searchSoon();
    },
    onError: (error, retryInMs) => report("listen", error, retryInMs),
  });

  return {
    workload,
    async start() {
      const known = await checkDatabase(options, main).catch((error: unknown) => {
        if (isFatal(error)) throw error;
        report("check tables", error);
      });
      for (const feature of features)
        await feature.beforeStart?.().catch((error: unknown) => report("start", error));
      if (isStopping) return;
      for (const inherited of inheritedPlans(planOptions, options.limits, known ?? {}))
        plan.add(inherited);
      const forgotten = workerRow(tables).forgetDead(main);
      forgotten.catch((error) => report("forget dead workers", error));
      wakeUp?.start();
      wholeMs = options.drainEndsAtMs() - monotonicMs();
      loopsEnded = loops.run();
      duties.start();
      rest.start();
      emit?.({ type: "worker.started", workerId, queues: settings.queues, names });
    },
    async stop(gracePeriodMs) {
      isStopping = true;
      graceEndsAtMs = monotonicMs() + gracePeriodMs;
      access.stop();
      rest.stop();
      const stopReport = await stopRun({
        holdings,
        loops,
        loopsEnded,
        duties,
        keeper,
        reports,
        close: (timeoutMs) => connections.close(timeoutMs, wakeUp?.stop(timeoutMs)),
        gracePeriodMs,
      });
      emit?.({ type: "worker.stopped", workerId, ...stopReport });
      return stopReport;
    },
  };
}
