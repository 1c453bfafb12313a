import { randomUUID } from "node:crypto";
import { setTimeout as pauseFor } from "node:timers/promises";
import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { JobFailedError } from "drizzle-queue";
import type { ChildResult, Step } from "drizzle-queue/worker";
import type { ChildEntry } from "../ledger/entries.js";
import { leafOf } from "../plan/numbers.js";
import type { Attempt } from "./attempt.js";
import type { CrashQueue } from "./jobs.js";

type Tx = Parameters<Parameters<NodePgDatabase["transaction"]>[0]>[0];

/** The steps of a job of the fleet. */
export type CrashStep = Step<CrashQueue["jobs"], CrashQueue["messages"], Tx>;

/** How long such a job sleeps, in seconds. */
const NAP_SECONDS = 0.2;

/**
 * Takes a step of every kind. It writes down when a step's function begins, and what each run of the handler is given
 * by its steps.
 */
export async function takeSteps(attempt: Attempt): Promise<void> {
  const { payload, job, version, tools, step } = attempt;
  const { no } = payload;
  const facts = { who: tools.who, jobId: job.id, version };
  const begins = (name: string, key?: string): void =>
    tools.journal.write({ what: "step", ...facts, name, key });
  const knows = (name: string, value: unknown): void =>
    tools.journal.write({ what: "known", ...facts, name, value });
  const write = (name: string) => async (tx: Tx) => {
    begins(name);
    await tx.execute(
      sql`insert into ledger.step_effects (job_id, name, version, who) values (${job.id}, ${name}, ${version}, ${tools.who})`,
    );
    return name;
  };

  const dice = await step("dice", (key) => {
    begins("dice", key);
    return randomUUID();
  });
  knows("dice", dice);
  // After a step: a report may be written when the run is over, and the checker allows that only to jobs with steps.
  attempt.progress({ note: "The dice are cast." });
  const quick = async (key: string): Promise<string> => {
    begins("quick", key);
    // Its end is to be written while the other one commits, now and then.
    await pauseFor(Math.random() * 6);
    return "quick";
  };
  // Whichever has ended first is first in every run.
  knows("winner", await Promise.race([step.commit("write", write("write")), step("quick", quick)]));

  await step.sleep("nap", { seconds: NAP_SECONDS });
  knows("answer", await step.waitFor("answer", String(no)));

  // Beside each other: the handler goes on when the last of these waits is over.
  const ends = await Promise.all([
    resultOrError(step, leaf(no, 0), "leaf"),
    step.jobs("leaf", [leaf(no, 1), leaf(no, 2)], { as: "others" }),
    step.jobs("broken-leaf", [{ ...leaf(no, 3), kind: "broken-leaf" }]),
  ]);
  knows("leaves", ends.flat().map(childEntry));
  // By its key, this finds the job that has just ended.
  await resultOrError(step, leaf(no, 0), "again");
  await step.commit("last", write("last"));
}

const leaf = (no: number, place: number) => ({
  no: leafOf(no, place),
  kind: "leaf",
  workMs: 0,
  fails: 0,
  text: "",
});

type Leaf = ReturnType<typeof leaf>;
type LeafEnd = ChildResult<CrashQueue["jobs"]["leaf"]>;

async function resultOrError(step: CrashStep, leaf: Leaf, as: string): Promise<LeafEnd[]> {
  try {
    const result = await step.job("leaf", leaf, { as, idempotencyKey: String(leaf.no) });
    return [{ status: "done", id: result.jobId, result }];
  } catch (error) {
    if (!(error instanceof JobFailedError)) throw error;
    return [{ status: error.reason, id: error.jobId, error: null }];
  }
}

const childEntry = (end: LeafEnd | ChildResult<CrashQueue["jobs"]["broken-leaf"]>): ChildEntry => ({
  id: end.id,
  status: end.status,
  dice: end.status === "done" ? (end.result?.dice ?? null) : null,
});
