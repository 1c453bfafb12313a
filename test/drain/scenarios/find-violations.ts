/** Runs a scenario on a database of its own, and compares the outcome with its bounds. */
import { isDeepStrictEqual } from "node:util";
import { onTestFinished } from "vitest";
import { createDatabase } from "../../support/database.js";
import { startPgBouncer } from "../../support/pgbouncer.js";
import type { Outcome } from "./recorder.js";
import { type Deployment, runApp } from "./run-app.js";
import type { Bounds, Scenario } from "./scenario.js";

const PGBOUNCER_POOL_SIZE = 3;

function* checkCounts(outcome: Outcome, bounds: Bounds): Generator<string> {
  const lastCall = Math.max(...outcome.finishedInCalls);
  const { finishedByCall } = bounds;
  if (outcome.finishedInCalls.length === 0) yield "No job is watched.";
  if (finishedByCall === "never" ? lastCall < Infinity : lastCall > finishedByCall)
    yield `finishedByCall is ${lastCall} instead of ${finishedByCall}.`;
  for (const count of ["repeats", "otherRepeats", "inversions"] as const)
    if (outcome[count] > bounds[count])
      yield `${count} is ${outcome[count]}, but at most ${bounds[count]} is allowed.`;
  if (!isDeepStrictEqual(outcome.late, bounds.late))
    yield `${JSON.stringify(outcome.late)} are late instead of ${JSON.stringify(bounds.late)}.`;
}

function* checkAdvice({ repeatedAborts, advice }: Outcome, bounds: Bounds): Generator<string> {
  const expected = repeatedAborts
    .filter(({ jobName }) => bounds.advice?.names.includes(jobName))
    .map((abort) => ({ ...abort, startedLate: bounds.advice?.startedLate }));
  if (bounds.advice !== undefined && !bounds.advice.isByChance && expected.length === 0)
    yield "No job that should get advice was aborted twice.";
  if (!isDeepStrictEqual(advice, expected))
    yield `The advice is for ${JSON.stringify(advice)} instead of ${JSON.stringify(expected)}.`;
}

/** Starts a database for the current test, and returns its URL. */
async function startDatabase({ throughPooler }: Deployment): Promise<string> {
  const database = await createDatabase();
  onTestFinished(() => database.drop());
  if (!throughPooler) return database.url;
  const bouncer = await startPgBouncer(database.url, PGBOUNCER_POOL_SIZE);
  onTestFinished(() => bouncer.stop());
  return bouncer.url;
}

/** Returns a sentence for each bound that the app breaks. */
export async function findViolations(scenario: Scenario, deployment: Deployment) {
  const outcome = await runApp(scenario, deployment, await startDatabase(deployment));
  return [...checkCounts(outcome, scenario.bounds), ...checkAdvice(outcome, scenario.bounds)];
}
