import { once } from "node:events";
import { expect } from "vitest";
import { z } from "zod";
import { FUTURE_CRON, FUTURE_DUE_AT } from "../../../features/schedules/user-schedules-fixture.js";
import { skipTime } from "../../../support/timing.js";
import { type Deployment, defineTopic } from "../topic.js";

const schedules = { yearly: { job: "report", cron: FUTURE_CRON, payload: null } } as const;

function open({ release }: Deployment) {
  const report = release.queue.defineJob({
    payload: z.null(),
    queue: "reports",
    result: z.string(),
  });
  const queue = release.queue.createQueue({ jobs: { report } });
  return { queue, admin: release.admin.createAdmin({ queue }) };
}

interface ReportWork {
  /** What the report's first step returns, if it runs. */
  readonly rows: string;
  /** Whether its last step runs until the drain's deadline aborts it. */
  readonly hangs: boolean;
  /** Whether that step skips the clock to the deadline, and so has had a whole call. */
  readonly skipsCall?: boolean;
}

/** Makes one call of a drain. A report runs a step, sleeps, and runs another step. */
async function drainReports(deployment: Deployment, { rows, hangs, skipsCall }: ReportWork) {
  const keys: string[] = [];
  const drain = deployment.release.drain.createDrain({
    queue: open(deployment).queue,
    db: deployment.db,
    schedules,
    maxDuration: hangs ? { seconds: skipsCall ? 20 : 5 } : { minutes: 1 },
    instrumentation: { event() {} },
    handlers: {
      async report({ step, signal }) {
        const fetched = await step("fetch", () => rows);
        await step.sleep("pause", { days: 1 });
        return step("render", async (key) => {
          keys.push(key);
          if (skipsCall) skipTime(16_000);
          if (hangs && !signal.aborted) await once(signal, "abort");
          signal.throwIfAborted();
          return `${fetched} rows`;
        });
      },
    },
  });
  return { ...(await drain.now()), keys };
}

export const cutOffJobs = defineTopic({
  title: "a job that a drain cut off, and a resumed schedule",
  since: "0.11.0",
  async write(writer) {
    const { db } = writer;
    const { queue, admin } = open(writer);
    const { id } = await queue.enqueueNow(db, "report", null);
    await drainReports(writer, { rows: "old", hangs: false });
    await admin.runNow(db, id);
    const { keys } = await drainReports(writer, { rows: "repeated", hangs: true });
    await admin.pauseSchedule(db, "yearly");
    await admin.resumeSchedule(db, "yearly");
    return { id, keys };
  },
  tests: {
    async "the schedule has its next occurrence"(upgraded) {
      expect(await open(upgraded).admin.listSchedules(upgraded.db)).toContainEqual(
        expect.objectContaining({ name: "yearly", pausedAt: null, nextDueAt: FUTURE_DUE_AT }),
      );
    },

    async "the job times out in its next call, and resumes with its step key"(upgraded, notes) {
      const aborted = await drainReports(upgraded, { rows: "new", hangs: true, skipsCall: true });
      expect(aborted).toMatchObject({ cutOff: 0, retrying: 1 });
      await open(upgraded).admin.runNow(upgraded.db, notes.id);
      const { keys } = await drainReports(upgraded, { rows: "new", hangs: false });
      expect(keys).toEqual(notes.keys);
      const job = await open(upgraded).admin.getJob(upgraded.db, notes.id);
      expect(job).toMatchObject({ status: "done", result: "old rows" });
    },
  },
});
