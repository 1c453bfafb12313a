import type { Executor } from "../../drizzle/executor.js";
import { claimableAt, hasStatus, isOpen, isReady } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { textList } from "../list-literals.js";
import { type DuePiece, servedWith } from "../next-due.js";
import { template } from "../template.js";
import { duePieces, type ServedJobs } from "./find-next-due.js";
import { withoutJit } from "./without-jit.js";

/** A job that is running or due. */
export interface JobLeft {
  readonly id: number;
  readonly name: string;
  /** `running` on the worker that was asked about, or `due` for any worker. */
  readonly state: "running" | "due";
}

/** The first few jobs, and the number of all. */
export interface JobsLeft {
  readonly count: number;
  readonly first: readonly JobLeft[];
}

/**
 * Column names are one word, since the app's postgres.js may rename columns that have an
 * underscore.
 */
const jobsThat = (condition: string, pieces: readonly DuePiece[] = []): string =>
  withoutJit(
    `with ${servedWith(pieces)}
    select id::text as id, name, status, (count(*) over ())::text as total from {jobs} as job
    where ${isOpen()} and (${condition})
    order by priority, available_at, job.id limit $limit::int`,
    "id",
    "name",
    "status",
    "total",
  );

const RUN_OR_ARE_DUE = `
  ${isReady()} and name in (select unnest($names::text::text[])) and (
    (${hasStatus("running")} and locked_by = $worker::text)
    or (queue in (select queue from served) and ${claimableAt()} <= statement_timestamp())
  )`;

/** The jobs that wait for a duty, by the same pieces as in `findNextDue`. */
function waitForADuty(served: ServedJobs): string {
  const all = duePieces({
    ...served,
    limits: [],
    staysAwayMs: 0,
    hasOrderRules: true,
    hasMessages: true,
  });
  const pieces = all.filter(({ duty }) => duty?.waitingJobs !== undefined);
  return jobsThat(pieces.map(({ duty }) => `id in (${duty?.waitingJobs})`).join(" or "), pieces);
}

/**
 * Names the jobs that one worker runs or is about to claim; if there are none, those that it is about to unblock or wake.
 * Locks nothing.
 *
 * It is for the error of a test that has timed out, and reads all open jobs. Whether anything is left, `findNextDue` tells.
 */
export function findJobsLeft(
  tables: TableNames,
): (
  executor: Executor,
  request: ServedJobs & { readonly workerId: string; readonly limit: number },
) => Promise<JobsLeft> {
  const due = template("find_jobs_left", jobsThat(RUN_OR_ARE_DUE), tables);
  return async (executor, { queues, names, workerId, limit }) => {
    const values = { queues: textList(queues), names: textList(names), worker: workerId, limit };
    let rows = await executor.run(due.bind(values));
    if (rows.length === 0) {
      const waiting = template("find_jobs_left_to_duties", waitForADuty({ queues, names }), tables);
      rows = await executor.run(waiting.bind({ ...values, most: null }));
    }
    return {
      count: Number(rows[0]?.["total"] ?? 0),
      first: rows.map(({ id, name, status }) => ({
        id: Number(id),
        name: String(name),
        state: status === "running" ? "running" : "due",
      })),
    };
  };
}
