import { drizzle } from "drizzle-orm/node-postgres";
import type { Retention } from "drizzle-queue/worker";
import { createRandom } from "../../tools/crash/plan/random.js";
import { createDatabase } from "../support/database.js";
import { type App, CREATE_EFFECTS_TABLE_SQL, createApp, type Library } from "./app.js";
import { createChanges } from "./changes.js";
import { createChecker } from "./checker.js";
import { Ledger } from "./ledger.js";
import { type ActionName, createOperator, type Operator } from "./operator.js";
import { createRequests, REQUESTS, type RequestName } from "./requests.js";
import { RUNNERS, type Runner } from "./runners.js";
import { formatJobs, runnableJobs, type UnfinishedJob } from "./unfinished-jobs.js";

export interface Scenario {
  readonly library: Library;
  readonly runner: keyof typeof RUNNERS;
  readonly seed: number;
}

const IMMEDIATELY = { days: 1e-9 };
const RETENTIONS: readonly Retention[] = [
  {},
  { done: 0 },
  { done: "journal" },
  { done: 0 },
  { done: "journal", failed: IMMEDIATELY, cancelled: IMMEDIATELY },
  { done: 0, failed: IMMEDIATELY, cancelled: IMMEDIATELY },
];
const ROUNDS = 12;

/**
 * Runs a random scenario in a fresh database. Each round makes requests and operator actions, then
 * runs jobs until the queue is idle. Finally the operator resolves every wait, and all jobs must
 * finish.
 *
 * The seed determines the requests and actions. With workers, their interleaving with jobs still
 * varies between runs.
 */
export async function runScenario({
  library,
  runner: runnerName,
  seed,
}: Scenario): Promise<Ledger> {
  const database = await createDatabase();
  const ledger = new Ledger();
  const retention = runnerName === "kit" ? {} : (RETENTIONS[seed % RETENTIONS.length] as Retention);
  ledger.note(`seed ${seed} on ${runnerName}, retention ${JSON.stringify(retention)}`);
  try {
    await database.pool.query(CREATE_EFFECTS_TABLE_SQL);
    const hasContext = seed % 3 !== 0;
    const app = createApp(library, drizzle(database.pool), ledger, { hasContext });
    const hasQueueConcurrency = seed % 4 < 2;
    const runner = await RUNNERS[runnerName](app, retention, hasQueueConcurrency);
    try {
      await runRounds(app, runner, retention, seed);
    } finally {
      await runner.close();
    }
    ledger.check(
      "every around hook returns",
      ledger.aroundCallsInFlight === 0,
      `${ledger.aroundCallsInFlight} are open`,
    );
  } finally {
    await database.drop();
  }
  return ledger;
}

async function runRounds(app: App, runner: Runner, retention: Retention, seed: number) {
  const { ledger } = app;
  const random = createRandom(seed);
  const request = createRequests(app, random);
  const operator = createOperator(app, random);
  const checker = createChecker(app, retention);
  const runUntilIdle = async (): Promise<readonly UnfinishedJob[]> => {
    const unfinished = await runner.runUntilIdle();
    await checker.checkWhenIdle(unfinished);
    return unfinished;
  };

  // Use only a few kinds of requests and actions per scenario, so that they interact often.
  const requests = [
    ...random.shuffle(Object.keys(REQUESTS) as RequestName[]).slice(0, 3),
    "an order" as const,
  ];
  const actions = [
    ...random.shuffle(Object.keys(operator.actions) as ActionName[]).slice(0, 5),
    ...(["requeue a job", "requeue a child", "requeue all failed"] as const),
  ];
  if (actions.includes("pause")) actions.push("resume");

  const act = async (): Promise<void> => {
    const action = random.pick(actions);
    if (action.startsWith("requeue") && random.next() < 0.6) {
      ledger.note("injected failures cleared");
      ledger.failingRefs.clear();
    }
    ledger.note(`${action}: ${await operator.actions[action]()}`);
  };

  // With a generator of their own, adding a change does not alter the other choices of a seed.
  const changeRandom = createRandom(seed + 1_000_000);
  const changes = Object.entries(await createChanges(app, changeRandom));
  const change = async (): Promise<void> => {
    const [name, perform] = changeRandom.pick(changes);
    ledger.note(`${name}: ${await perform()}`);
  };

  for (let round = 0; round < ROUNDS; round++) {
    for (let left = round === 0 ? 4 : random.integer(0, 2); left > 0; left--)
      await request(random.pick(requests));
    for (let left = random.integer(0, 2); left > 0; left--) await act();
    await change();
    if (random.next() < 0.3) await runner.prune();
    await runUntilIdle();
  }

  const left = await finish(app, operator, runUntilIdle);
  if (left.length === 0) await checker.checkWhenFinished();
  else if (ledger.violations.size === 0)
    ledger.check("no work is left behind", false, `these never end: ${formatJobs(left)}`);
}

/** Clears injected failures and resolves every wait. Returns the jobs that still do not finish. */
export async function finish(
  app: App,
  operator: Operator,
  runUntilIdle: () => Promise<readonly UnfinishedJob[]>,
) {
  app.ledger.note("injected failures cleared, queues resumed");
  app.ledger.failingRefs.clear();
  await operator.resume();
  let unfinished = await runUntilIdle();
  while (
    unfinished.length > 0 &&
    runnableJobs(unfinished).length === 0 &&
    (await resolveWaits(app, operator, unfinished))
  )
    unfinished = await runUntilIdle();
  return unfinished;
}

/** @returns Whether the operator could resolve at least one wait. */
async function resolveWaits(
  { db, admin, ledger }: App,
  operator: Operator,
  unfinished: readonly UnfinishedJob[],
): Promise<boolean> {
  const results: string[] = [];
  for (const { job, waitsFor } of unfinished) {
    if (waitsFor === "a long delay") results.push(await operator.runNow(job.id));
    if (waitsFor === "a message")
      results.push(await operator.approve((job.payload as { ref: string }).ref));
    const blockingJobId = ledger.blockingJobs.get(job.orderingKey ?? "");
    if (waitsFor !== "a failed job" || blockingJobId === undefined) continue;
    operator.expectRequeue(blockingJobId);
    results.push(await admin.requeue(db, blockingJobId));
  }
  ledger.note(`waits are ended: ${results.join(", ")}`);
  return results.some((result) => ["due", "sent", "requeued"].includes(result));
}
