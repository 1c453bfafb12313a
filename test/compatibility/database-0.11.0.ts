import { once } from "node:events";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import type { createDrain } from "drizzle-queue/drain";
import { z } from "zod";
import { createReleasedTables } from "./released-tables.js";
import { importDrain, importRelease, type Release, type Version } from "./releases.js";

export const createReportApp = ({ queue: { createQueue, defineJob } }: Release) =>
  createQueue({ jobs: { report: defineJob({ payload: z.null(), result: z.string() }) } });

const schedules = { yearly: { job: "report", cron: "0 0 1 1 *", payload: null } } as const;

interface ReportWork {
  /** The body of the report's first step. */
  readonly fetch: () => string;
  /** Whether its last step runs until the drain's deadline aborts it. */
  readonly hangs: boolean;
}

/** Makes one call of a drain. A report runs a step, sleeps, and runs another step. */
export function drainReports(
  release: Release,
  drain: { readonly createDrain: typeof createDrain },
  db: NodePgDatabase,
  { fetch, hangs }: ReportWork,
) {
  return drain
    .createDrain({
      queue: createReportApp(release),
      db,
      schedules,
      maxDuration: hangs ? { seconds: 5 } : { minutes: 1 },
      instrumentation: { event() {} },
      handlers: {
        async report({ step, signal }) {
          const rows = await step("fetch", fetch);
          await step.sleep("pause", { days: 1 });
          return step("render", async () => {
            if (hangs && !signal.aborted) await once(signal, "abort");
            signal.throwIfAborted();
            return `${rows} rows`;
          });
        },
      },
    })
    .now();
}

/**
 * 0.11.0 added no kind of row, so this stores only what is new inside them: the note that a drain's
 * deadline has aborted a job without progress, and the next occurrence of a resumed schedule.
 */
export async function createDatabase0110(version: Version) {
  const database = await createReleasedTables(version);
  const { db } = database;
  const release = await importRelease(version);
  const drain = await importDrain(version);
  const queue = createReportApp(release);
  const admin = release.admin.createAdmin({ queue });

  const { id } = await queue.enqueueNow(db, "report", null);
  await drainReports(release, drain, db, { fetch: () => "old", hangs: false });
  await admin.runNow(db, id);
  await drainReports(release, drain, db, { fetch: () => "repeated", hangs: true });

  await admin.pauseSchedule(db, "yearly");
  await admin.resumeSchedule(db, "yearly");
  return { ...database, id };
}
