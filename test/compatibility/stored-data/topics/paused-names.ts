import { expect } from "vitest";
import { z } from "zod";
import { type Deployment, defineTopic } from "../topic.js";

function open({ release }: Deployment) {
  const { createQueue, defineJob } = release.queue;
  const job = defineJob({ payload: z.null(), queue: "campaigns" });
  const queue = createQueue({ jobs: { flyer: job, unsubscribe: job } });
  return { queue, admin: release.admin.createAdmin({ queue }) };
}

export const pausedNames = defineTopic({
  title: "a paused job name",
  since: "0.15.0",
  async write(writer) {
    const { db } = writer;
    const { queue, admin } = open(writer);
    await admin.pauseJobs(db, "flyer");
    return {
      held: (await queue.enqueueNow(db, "flyer", null)).id,
      free: (await queue.enqueueNow(db, "unsubscribe", null)).id,
    };
  },
  tests: {
    async "its jobs wait until it is resumed"(upgraded, { held, free }) {
      const { release, db } = upgraded;
      const { queue, admin } = open(upgraded);
      const ran: number[] = [];
      const run = ({ job }: { readonly job: { readonly id: number } }): void =>
        void ran.push(job.id);
      const handlers = { flyer: run, unsubscribe: run };
      const drain = release.drain.createDrain({ queue, db, handlers, maxDuration: { minutes: 1 } });
      await drain.now();
      expect(ran).toEqual([free]);
      expect(await admin.resumeJobs(db, "flyer")).toBe(true);
      await drain.now();
      expect(ran).toEqual([free, held]);
    },
  },
});
