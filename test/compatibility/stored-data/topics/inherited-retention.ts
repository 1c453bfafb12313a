import { expect } from "vitest";
import { z } from "zod";
import type { Release } from "../../releases.js";
import { defineTopic } from "../topic.js";

const createReceiptApp = ({ queue: { createQueue, defineJob } }: Release) =>
  createQueue({ jobs: { receipt: defineJob({ payload: z.null(), queue: "receipts" }) } });

const settings = { handlers: { receipt(): void {} }, maxDuration: { minutes: 1 } };

export const inheritedRetention = defineTopic({
  title: "a worker's retention",
  since: "0.7.0",
  async write({ release, db }) {
    const queue = createReceiptApp(release);
    const recent = await queue.enqueueNow(db, "receipt", null);
    const expired = await queue.enqueueNow(db, "receipt", null);
    const retention = { done: { days: 365 } };
    await release.drain.createDrain({ ...settings, queue, db, retention }).now();
    return { recent: recent.id, expired: expired.id };
  },
  tests: {
    async "a drain that omits its retention inherits it"({ release, db, pool }, ids) {
      const queue = createReceiptApp(release);
      const admin = release.admin.createAdmin({ queue });
      const backdate = "update queue_jobs set finished_at = now() - $2::interval where id = $1";
      await pool.query(backdate, [ids.recent, "100 days"]);
      await pool.query(backdate, [ids.expired, "400 days"]);
      await release.drain.createDrain({ ...settings, queue, db }).now();
      expect(await admin.getJob(db, ids.recent)).toMatchObject({ status: "done" });
      expect(await admin.getJob(db, ids.expired)).toBeUndefined();
    },
  },
});
