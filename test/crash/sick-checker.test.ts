import { expect, test } from "vitest";
import {
  checkTrials,
  type Observations,
  type TrialResult,
} from "../../tools/crash/production/sick/check.js";

const job = { id: 1, status: "done", attempts: 1, leases: 1.2, effects: 1 };
const correct: Observations = {
  jobs: [job],
  finalJobs: [job],
  events: ["pool.unavailable", "pool.available"],
  hasReportedProblem: true,
  wasReady: false,
  hasResumed: true,
};

const findViolated = (result: Pick<TrialResult, "seen" | "error">): string[] =>
  checkTrials([{ fault: "rotated-password", driver: "pg", ...result }])
    .filter(({ violations }) => violations.length > 0)
    .map(({ id }) => id);

test.each<[string, Partial<Observations>, string[]]>([
  ["nothing in a correct trial", {}, []],
  ["a late job", { jobs: [{ ...job, leases: 3.1 }] }, ["P7"]],
  ["a failed job", { jobs: [{ ...job, status: "failed" }] }, ["P7"]],
  ["a lost effect", { finalJobs: [{ ...job, effects: 0 }] }, ["P8"]],
  ["a doubled effect", { finalJobs: [{ ...job, effects: 2 }] }, ["P8"]],
  ["a used attempt", { jobs: [{ ...job, attempts: 2 }] }, ["P9"]],
  ["a worker that stays ready", { wasReady: true }, ["P10"]],
  ["missing events", { events: [] }, ["P10"]],
  ["a worker that stays sick", { hasResumed: false }, ["P11"]],
])("reports %s", (_, change, violated) => {
  expect(findViolated({ seen: { ...correct, ...change } })).toEqual(violated);
});

test("reports a trial that did not finish", () => {
  expect(findViolated({ error: "The process exited with 1." })).toEqual(["P11"]);
});
