import { expect } from "vitest";
import { z } from "zod";
import { type Deployment, defineTopic } from "../topic.js";

const TARGETS = [{ queue: "exports" }, { queue: "imports", limitKey: "acme" }];

function open({ release }: Deployment) {
  const { createQueue, defineJob } = release.queue;
  const payload = z.string();
  const queue = createQueue({
    jobs: {
      export: defineJob({ payload, queue: "exports" }),
      import: defineJob({ payload, queue: "imports", limitKey: (customer) => customer }),
    },
    limits: { exports: { running: 5 }, imports: { perKey: { running: 5 } } },
  });
  return { queue, admin: release.admin.createAdmin({ queue }) };
}

export const throttles = defineTopic({
  title: "an operator's throttles",
  since: "0.13.0",
  async write(writer) {
    const { db } = writer;
    const { queue, admin } = open(writer);
    for (const target of TARGETS) await admin.setThrottle(db, target, { duration: { days: 1 } });
    const add = async (name: "export" | "import", customer: string): Promise<number> =>
      (await queue.enqueueNow(db, name, customer)).id;
    return {
      held: [await add("export", "acme"), await add("import", "acme")],
      free: await add("import", "other"),
    };
  },
  tests: {
    async "they hold their queue or key until they are cleared"(upgraded, { held, free }) {
      const { release, db } = upgraded;
      const { queue, admin } = open(upgraded);
      const ran: number[] = [];
      const run = ({ job }: { readonly job: { readonly id: number } }): void =>
        void ran.push(job.id);
      const handlers = { export: run, import: run };
      const drain = release.drain.createDrain({ queue, db, handlers, maxDuration: { minutes: 1 } });
      await drain.now();
      expect(ran.splice(0)).toEqual([free]);
      for (const target of TARGETS) expect(await admin.clearThrottle(db, target)).toBe(true);
      await drain.now();
      expect(ran.sort((a, b) => a - b)).toEqual(held);
    },
  },
});
