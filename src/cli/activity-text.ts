import type { Activity, ActivityPeriod, JobActivity, TypicalTimes } from "../admin/activity.js";
import type { Admin } from "../admin/admin.js";
import { preciseText } from "../admin/time-texts.js";
import type { PgExecutor } from "../drizzle/executor.js";
import { isQueueError } from "../errors.js";
import { type Output, wrapped } from "./output.js";
import { type Column, table } from "./table.js";
import { UsageError } from "./usage-error.js";

/** What ran of a queue and job name, in sum. */
export type JobFigures = Omit<JobActivity, "slices">;

/**
 * Reads the option `--period`.
 *
 * @throws {UsageError} When it is no period.
 */
export function periodOf(given = "hour"): ActivityPeriod {
  if (given === "hour" || given === "day" || given === "week") return given;
  throw new UsageError(`--period must be hour, day or week, got "${given}".`);
}

/** Reads what ran in a period. Null if the app has not added the table for it yet. */
export async function readActivity(
  admin: Admin,
  db: PgExecutor,
  period: ActivityPeriod,
): Promise<readonly JobFigures[] | null> {
  try {
    const ran = await admin.activity(db, { period });
    return ran.map(({ queue, name, done, failed, retried, waitedMs, tookMs }) => ({
      queue,
      name,
      done,
      failed,
      retried,
      waitedMs,
      tookMs,
    }));
  } catch (error) {
    if (isQueueError(error, "TABLES_MISSING")) return null;
    throw error;
  }
}

const noTable = (period: ActivityPeriod): string =>
  `What ran in the last ${period} is not known: there is no table for it, or this role may not read it. drizzle-queue doctor says more.`;

/** Writes what ran in a period as a table. Empty if nothing did. */
export function activityText(
  output: Output,
  period: ActivityPeriod,
  ran: readonly JobFigures[] | null,
): string {
  if (ran === null) return wrapped(output, noTable(period));
  if (ran.length === 0) return "";
  const time = (
    head: string,
    which: keyof TypicalTimes,
    of: (figures: Activity) => TypicalTimes | null,
  ): Column<JobFigures> => ({
    head,
    value(figures) {
      const times = of(figures);
      return times === null ? "" : preciseText(times[which]);
    },
  });
  const columns: readonly Column<JobFigures>[] = [
    { head: "queue", value: ({ queue }) => queue, mayShrink: true },
    { head: "name", value: ({ name }) => name, mayShrink: true },
    { head: "done", value: ({ done }) => done },
    { head: "retried", value: ({ retried }) => retried },
    { head: "failed", value: ({ failed }) => failed },
    time("waited", "median", ({ waitedMs }) => waitedMs),
    time("p99", "p99", ({ waitedMs }) => waitedMs),
    time("took", "median", ({ tookMs }) => tookMs),
    time("p99", "p99", ({ tookMs }) => tookMs),
  ];
  return `In the last ${period}:\n\n${table(output, columns, ran)}`;
}
