/** Writes the progress that handlers report: one statement a second at most, for all jobs of a worker. */
import { checkNumber, invalidOption, refuseUnknownOptions } from "../../base/options.js";
import { clean } from "../../base/read-error.js";
import { monotonicMs, pause } from "../../base/time.js";
import type { WorkerContext } from "../../engine/context.js";
import type { HeldJob } from "../../engine/hold/held-job.js";
import type { Progress, StoredProgress } from "../../row/types.js";
import { type ReportedProgress, writeProgress } from "./sql.js";

/** Takes the reports of all handlers of a worker. */
export interface ProgressWorker {
  /**
   * Notes a report. A later report of the same job replaces it.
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
      const busy = await writeProgress(over("short"), tables, left.map(reported));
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
