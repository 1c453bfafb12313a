import { once } from "node:events";
import { expect } from "vitest";
import { z } from "zod";
import { createGate } from "../../../support/fixture.js";
import { type Deployment, defineTopic } from "../topic.js";

function open({ release }: Deployment) {
  const { createQueue, defineJob } = release.queue;
  const queue = createQueue({
    jobs: {
      poll: defineJob({ payload: z.null(), queue: "polls" }),
      encode: defineJob({ payload: z.null(), queue: "encodings" }),
    },
  });
  return { queue, admin: release.admin.createAdmin({ queue }) };
}

/** Makes a job three hours older, without touching the columns that the release has written. */
const BACKDATE_SQL = `update queue_jobs set created_at = created_at - interval '3 hours',
  available_at = available_at - interval '3 hours', started_at = started_at - interval '3 hours'
  where id = $1`;

export const waitTimes = defineTopic({
  title: "a snoozed job, and one that a deploy handed back",
  since: "0.14.0",
  async write(writer) {
    const { release, db, pool } = writer;
    const { queue } = open(writer);
    const { id: poll } = await queue.enqueueNow(db, "poll", null);
    const { id: encode } = await queue.enqueueNow(db, "encode", null);
    await pool.query(BACKDATE_SQL, [poll]);
    const [snoozed, started] = [createGate(), createGate()];
    const worker = release.worker.createWorker({
      queue,
      db,
      instrumentation: { event: ({ type }) => void (type === "job.snoozed" && snoozed.open()) },
      handlers: {
        poll() {
          throw new release.queue.SnoozeJob({ delay: { days: 1 } });
        },
        async encode({ signal }) {
          started.open();
          await once(signal, "abort");
          signal.throwIfAborted();
        },
      },
    });
    await worker.start();
    await Promise.all([snoozed.opened, started.opened]);
    await worker.stop({ gracePeriod: { seconds: 0 } });
    await pool.query(BACKDATE_SQL, [encode]);
    return { poll, encode };
  },
  tests: {
    async "the snoozed job is as old as its first due time"(upgraded, { poll }) {
      const options = { finishWithinByQueue: { polls: { hours: 2 } } };
      const problems = await open(upgraded).admin.listProblems(upgraded.db, options);
      expect(problems.map(({ text }) => text)).toContainEqual(
        expect.stringMatching(`^Job ${poll} .* is still unfinished after 3 h`),
      );
    },

    async "the other job waits from the moment when it was handed back"(upgraded) {
      const backlogs = await open(upgraded).admin.listBacklogs(upgraded.db);
      const backlog = backlogs.find(({ queue }) => queue === "encodings");
      expect(backlog?.readyAgeMs).toBeLessThan(3_600_000);
    },
  },
});
