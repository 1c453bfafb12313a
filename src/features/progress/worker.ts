import { checkNumber, invalidOption, refuseUnknownOptions } from "../../base/options.js";
import { clean } from "../../base/read-error.js";
import { monotonicMs, pause } from "../../base/time.js";
import type { Executor } from "../../db/executor.js";
import { readIntegers, template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { WorkerContext } from "../../engine/context.js";
import type { HeldJob } from "../../engine/hold/held-job.js";
import { type Attempt, fenceOfList, listValues } from "../../row/fence.js";
import { isOpen } from "../../row/states.js";
import type { Progress, StoredProgress } from "../../row/types.js";

/** What handlers report of their jobs: one statement a second at most, for all jobs of a worker. */
export interface ProgressWorker {
  /**
   * Notes a report. A later one of the same job takes its place.
   *
   * @throws {QueueError} `INVALID_OPTION` when it is not valid.
   */
  report(held: HeldJob, given: Progress): void;
}

const EVERY_MS = 1_000;
/** How soon and how often a locked row is tried again when the worker stops or rests. */
const LAST_MS = 20;
const LAST_TRIES = 25;
const MAX_NOTE_LENGTH = 200;

/** Adds the duty that writes the reports of one worker. */
export function progressWorker({ tables, over, duties, report }: WorkerContext): ProgressWorker {
  const write = writeProgress(tables);
  let news = new Map<HeldJob, StoredProgress>();
  let nextMs = 0;

  /** @throws the error of the statement. The reports are kept then, and so are those of locked rows. */
  const send = async (): Promise<void> => {
    // The statement that has completed a job has written its last report.
    let left = [...news].filter(([held]) => !held.isDone);
    news = new Map();
    nextMs = monotonicMs() + EVERY_MS;
    if (left.length === 0) return;
    try {
      const busy = await write(over("short"), left.map(reported));
      left = left.filter(([held]) => busy.includes(held.job.id));
    } finally {
      news = new Map([...left, ...news]);
    }
  };

  const ring = duties.add({
    name: "progress",
    async run() {
      if (news.size > 0 && monotonicMs() >= nextMs)
        await send().catch((error: unknown) => report("progress", error, EVERY_MS));
      return news.size > 0 ? nextMs - monotonicMs() : Number.POSITIVE_INFINITY;
    },
    hasWork: () => false,
    async flush() {
      for (let tries = 0; tries < LAST_TRIES && news.size > 0; tries += 1) {
        if (tries > 0) await pause(LAST_MS);
        await send();
      }
    },
  });

  const keep = (held: HeldJob, progress: Progress): void => {
    // A report after the end of the attempt is about nothing any more.
    if (held.phase !== "running") return;
    const run = held.job.leaseVersion;
    held.progress = held.isDurable ? { ...progress, run, isDurable: true } : { ...progress, run };
    // A report before the first step is written again, with the mark that keeps it for later runs.
    if (!held.isDurable) held.onDurable = () => keep(held, progress);
    if (news.size === 0) ring();
    news.set(held, held.progress);
  };

  return { report: (held, given) => keep(held, checkProgress(given)) };
}

const reported = ([{ job }, progress]: readonly [HeldJob, StoredProgress]): ReportedProgress => ({
  id: job.id,
  leaseVersion: job.leaseVersion,
  claimedUs: job.claimedUs,
  progress,
});

/**
 * Checks what a handler reports, and cuts its note.
 *
 * @throws {QueueError} `INVALID_OPTION` when an option is unknown or has a wrong value.
 */
export function checkProgress(given: Progress): Progress {
  refuseUnknownOptions("progress()", given, ["done", "of", "note"]);
  const { done, of, note } = given;
  if (done !== undefined) checkNumber("progress(): done", done, 0, Number.MAX_VALUE);
  if (of !== undefined) checkNumber("progress(): of", of, 0, Number.MAX_VALUE);
  if (note === undefined) return { done, of };
  if (typeof note !== "string") throw invalidOption("progress(): note", "a string", note);
  return { done, of, note: clean(note, MAX_NOTE_LENGTH) };
}

/** What a handler has reported of its job. */
export interface ReportedProgress extends Attempt {
  readonly progress: StoredProgress;
}

const isReported = `id = any($report_ids::text::bigint[]) and ${isOpen()} and ${fenceOfList("report")}`;

const text = `
  with reported as materialized (select $reports::text::jsonb as by_id),
  free as materialized (
    -- The worker's claims and outcomes must not wait behind a row that somebody has locked.
    select id from {jobs} where ${isReported} for no key update skip locked
  ),
  written as (
    update {jobs} as job set progress = (select by_id from reported) -> id::text
    where id = any(array(select id from free))
  )
  select string_agg(id::text, ',') as busy from {jobs}
  where ${isReported} and id not in (select id from free)`;

/**
 * Writes the progress of jobs. The column is in no index, so these updates are HOT.
 *
 * Invariant: a late worker writes nothing, since it does not pass the fence. A job that
 * waits, for a retry or in a step, still stands at the claim of its last attempt.
 *
 * @returns A function that answers the jobs whose rows were locked: they have to be written again.
 */
export function writeProgress(
  tables: TableNames,
): (executor: Executor, reports: readonly ReportedProgress[]) => Promise<readonly number[]> {
  const prepared = template("write_progress", text, tables);
  return async (executor, reports) => {
    // Of two attempts with one id, the later one has replaced the other.
    const latest = [...new Map(reports.map((report) => [report.id, report])).values()];
    const byId = Object.fromEntries(latest.map(({ id, progress }) => [id, progress]));
    const [row] = await executor.run(
      prepared.bind({ ...listValues("report", latest), reports: JSON.stringify(byId) }),
    );
    return readIntegers(row?.["busy"]);
  };
}
