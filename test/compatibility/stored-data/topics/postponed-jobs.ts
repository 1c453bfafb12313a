import { expect, vi } from "vitest";
import { z } from "zod";
import { type Deployment, defineTopic } from "../topic.js";

function open({ release }: Deployment) {
  const { createQueue, defineJob } = release.queue;
  const settings = { payload: z.null(), queue: "renders", lease: { days: 1 }, timeout: null };
  const queue = createQueue({
    jobs: { urgent: defineJob(settings), render: defineJob({ ...settings, result: z.string() }) },
  });
  return { queue, admin: release.admin.createAdmin({ queue }) };
}

interface RenderWork {
  /** What the function's first step returns, if it runs. */
  readonly rows: string;
  /** Whether the drain's clock advances until too little of the call is left for the next step. */
  readonly runsOutOfTime: boolean;
}

/** Makes one call of a drain. Its function runs a step, sleeps, and runs another step. */
async function drainRenders(deployment: Deployment, work: RenderWork): Promise<void> {
  const { release, db } = deployment;
  const { queue } = open(deployment);
  const now = performance.now.bind(performance);
  let skippedMs = 0;
  const skip = (minutes: number): void => {
    if (work.runsOutOfTime) skippedMs += minutes * 60_000;
  };
  // This job uses up the call's first second, in which `longestRun` is not checked.
  await queue.enqueueNow(db, "urgent", null, { priority: 0 });
  const drain = release.drain.createDrain({
    queue,
    db,
    concurrency: 1,
    instrumentation: [],
    maxDuration: { minutes: 50 },
    longestRun: { render: { minutes: 30 } },
    handlers: {
      urgent: () => skip(1),
      async render({ step }) {
        const rows = await step("fetch", () => work.rows);
        await step.sleep("pause", { days: 1 });
        skip(25);
        return step("render", () => `${rows} rows`);
      },
    },
  });
  using _clock = vi.spyOn(performance, "now").mockImplementation(() => now() + skippedMs);
  await drain.now();
}

/**
 * Dates the postponed run ten minutes back, with whichever notes its release has left. A job cannot
 * be late before it was created, and this one does not use its step keys.
 */
const DATE_RUN_SQL = `
  with steps as (update queue_steps set ended_at = least(ended_at, now() - interval '1 hour') where job_id = $1)
  update queue_jobs set started_at = run.at,
    ${["unshifted_at", "cut_off_at", "released_at"].map((note) => `${note} = case when ${note} is not null then run.at end`).join()},
    available_at = now() - interval '1 hour', created_at = least(created_at, now() - interval '1 hour')
  from (select now() - interval '10 minutes' as at) as run where id = $1`;

const PASS_TEN_MINUTES_SQL = `update queue_jobs set
  ${["started_at", "cut_off_at", "released_at"].map((time) => `${time} = ${time} - interval '10 minutes'`).join()}
  where id = $1`;

export const postponedJobs = defineTopic({
  title: "a job that longestRun postponed",
  since: "0.12.0",
  async write(writer) {
    const { queue, admin } = open(writer);
    const { id } = await queue.enqueueNow(writer.db, "render", null);
    await drainRenders(writer, { rows: "old", runsOutOfTime: false });
    await admin.runNow(writer.db, id);
    await drainRenders(writer, { rows: "repeated", runsOutOfTime: true });
    return { id };
  },
  tests: {
    async "it is late from its first postponement, and resumes after its steps"(upgraded, { id }) {
      const { db, pool } = upgraded;
      const { admin } = open(upgraded);
      const late = expect.objectContaining({ kind: "late", jobName: "render" });
      await pool.query(DATE_RUN_SQL, [id]);
      await drainRenders(upgraded, { rows: "new", runsOutOfTime: true });
      expect(await admin.listProblems(db)).not.toContainEqual(late);
      await pool.query(PASS_TEN_MINUTES_SQL, [id]);
      expect(await admin.listProblems(db)).toContainEqual(late);

      await drainRenders(upgraded, { rows: "new", runsOutOfTime: false });
      expect(await admin.getJob(db, id)).toMatchObject({ status: "done", result: "old rows" });
    },
  },
});
