import { listeningIn } from "../context/capture-context.js";
import { oldRowsWorker } from "../old-rows/worker.js";
import { isFatal } from "../postgres/fatal-error.js";
import { writingTransact } from "../postgres/writing-transact.js";
import { workerRow } from "../queries/server/register-worker.js";
import { monotonicMs } from "../time/clock.js";
import { activityWorker } from "./activity/activity.js";
import { followAttempts } from "./attempt/follow-attempts.js";
import { createGuardedTransaction } from "./attempt/guarded-transaction.js";
import { createJobRunner } from "./attempt/job-runner.js";
import { progressWorker } from "./attempt/progress-reports.js";
import { watchFunctions } from "./attempt/watched-functions.js";
import { checkDatabase } from "./check-database.js";
import { limitedPlans } from "./claim/claim-limits.js";
import { createClaimPlans } from "./claim/claim-plans.js";
import { limitsWorker } from "./claim/confirming-starts.js";
import { unreadableWorker } from "./claim/unreadable-jobs.js";
import type { WorkerContext, WorkerFeature, WorkerSetup } from "./context.js";
import { createDuties } from "./duties.js";
import { createCapacity } from "./hold/capacity.js";
import { createHeldJobs } from "./hold/held-jobs.js";
import { createHoldings } from "./hold/holdings.js";
import { createLeaseKeeper } from "./hold/lease-keeper.js";
import { createJobLoops } from "./job-loops.js";
import { createArrivals } from "./listen/arrivals.js";
import { createPausedQueues } from "./listen/paused-queues.js";
import { createWakeUp } from "./listen/wake-up.js";
import { createLoopRequests, ringLoops } from "./loop-requests.js";
import { followUpsWorker } from "./maintenance/cancelled-jobs.js";
import { journalWorker } from "./maintenance/journal.js";
import { createMaintenance } from "./maintenance/maintenance.js";
import { orderingWorker } from "./maintenance/ordering.js";
import { type RestWorker, restWorker } from "./rest/worker-rest.js";
import { servedJobs } from "./served-jobs.js";
import { stepsWorker } from "./steps/worker-steps.js";
import { type StopReport, stopRun } from "./stop-worker.js";
import { createWorkerConnections } from "./worker-connections.js";
import { createWorkload, type Workload } from "./workload.js";

/** A worker between its start and its stop. */
export interface Run {
  readonly workload: Workload;
  start(): Promise<void>;
  stop(gracePeriodMs: number): Promise<StopReport>;
}

/** The times that a run learns at its start and at its stop, in milliseconds. Each is `Infinity` until then. */
interface Lifetime {
  /** How long its drain gives it. */
  wholeMs: number;
  /** When its grace period ends, on the local clock. */
  graceEndsAtMs: number;
}

const isStopping = ({ graceEndsAtMs }: Lifetime): boolean => graceEndsAtMs !== Infinity;

/**
 * Puts a worker together: first the context, then the features, then the engine that calls their hooks.
 * Each part knows only the parts above it.
 */
export function createRun(given: WorkerSetup): Run {
  // What happens within a run of a handler is told in the async context of that run, all else in the worker's.
  const attempts = followAttempts(given.follow, given.emit);
  const setup = { ...given, emit: listeningIn(given.inContext, attempts.emit) };
  const lifetime: Lifetime = { wholeMs: Infinity, graceEndsAtMs: Infinity };
  // Every loop sleeps on an alarm of the rest.
  const rest = restWorker(setup);
  const { context, plan, planOptions, alarms } = createContext(setup, rest, lifetime);
  const inRun = { ...context, emit: attempts.emit };
  const { workerId, tables, names, settings, connections, duties, report, emit } = context;

  const activity = activityWorker(context);
  const steps = stepsWorker(inRun);
  const progress = progressWorker(context);
  const unreadable = unreadableWorker(context);
  const ordering = orderingWorker(context);
  const features: readonly WorkerFeature[] = [
    rest,
    activity,
    steps,
    unreadable,
    ordering,
    followUpsWorker(context, ordering),
    limitsWorker(context, plan, planOptions),
    journalWorker(context),
    oldRowsWorker(context),
  ];

  const runJob = createJobRunner(inRun, {
    steps: steps.ofRun,
    progress: progress.report,
    onUnreadable: unreadable.met,
  });
  const holdings = createHoldings(context, features, attempts.around(runJob));
  const keeper = createLeaseKeeper(context, holdings);
  const loops = createJobLoops(context, features, { plan, alarms, holdings, keeper });
  const wakeUp = createWakeUp(context, features, { holdings, loops });
  const workload = createWorkload(context, holdings, loops);
  duties.add(createMaintenance(context, features));

  return {
    workload,
    async start() {
      try {
        await checkDatabase(setup, connections.main);
        for (const feature of features) await feature.beforeStart?.();
      } catch (error) {
        if (isFatal(error)) throw error;
        report("check tables", error);
      }
      if (isStopping(lifetime)) return;
      const forgotten = workerRow(tables).forgetDead(connections.main);
      forgotten.catch((error) => report("forget dead workers", error));
      lifetime.wholeMs = setup.drainEndsAtMs() - monotonicMs();
      loops.start();
      duties.start();
      rest.start(context, workload, wakeUp);
      emit?.({ type: "worker.started", workerId, queues: settings.queues, names });
    },
    async stop(gracePeriodMs) {
      lifetime.graceEndsAtMs = monotonicMs() + gracePeriodMs;
      rest.stop();
      const stopReport = await stopRun(context, { holdings, loops, keeper, wakeUp }, gracePeriodMs);
      emit?.({ type: "worker.stopped", workerId, ...stopReport });
      return stopReport;
    },
  };
}

/** Makes what all parts share, and the plan and the alarms of the job loops. None of these calls a feature. */
function createContext(setup: WorkerSetup, rest: RestWorker, lifetime: Lifetime) {
  const { workerId, db, driver, jobs, settings, emit } = setup;
  const served = servedJobs(jobs, setup.names);
  const alarms = { claim: rest.createAlarm(), settle: rest.createAlarm() };
  const connections = createWorkerConnections({
    ...setup,
    throughPooler: settings.throughPooler,
    shortestLeaseMs: served.shortestLeaseMs,
    onWritable: () => ringLoops(alarms),
    isResting: rest.isResting,
  });
  const report: WorkerContext["report"] = (statement, error, retryInMs) => {
    if (!isStopping(lifetime)) connections.report(statement, error, retryInMs);
  };
  const held = createHeldJobs(watchFunctions(jobs, emit));
  const pauses = createPausedQueues({ workerId, queues: settings.queues, emit });
  const arrivals = createArrivals();
  const planOptions = {
    ...served,
    ...settings,
    workerId,
    hasOtherConnection: connections.hasTwo,
    held: held.ids,
    pollsClosely: arrivals.pollsClosely,
    arrivalGapMs: arrivals.gapMs,
    hasPausedQueues: () => pauses.open().length < settings.queues.length,
  };
  const plan = createClaimPlans(planOptions, limitedPlans(planOptions, setup.limits));
  const context: WorkerContext = {
    ...setup,
    connections,
    over: connections.over,
    transact: createGuardedTransaction({
      db,
      transact: writingTransact(driver, connections.access.ask),
      own: connections.main,
    }),
    report,
    duties: createDuties({ createAlarm: rest.createAlarm, onError: report }),
    loops: createLoopRequests(plan, alarms),
    held,
    capacity: createCapacity(setup.handlers, {
      concurrency: settings.concurrency,
      shortestLeaseMs: served.shortestLeaseMs,
      maxPayloadBytes: setup.maxResultBytes,
    }),
    pauses,
    arrivals,
    deadline: () => ({
      atMs: Math.min(lifetime.graceEndsAtMs, setup.drainEndsAtMs()),
      wholeMs: lifetime.wholeMs,
    }),
  };
  return { context, plan, planOptions, alarms };
}
