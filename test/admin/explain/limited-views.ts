import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { browse } from "../../dashboard/fixture.js";
import type { Fixture } from "../../support/fixture.js";

type Limit = NonNullable<Parameters<typeof createQueue>[0]["limits"]>[string];

/** An app whose only queue has this limit. Under `perKey`, its jobs have the key "acme". */
export function createLimitedQueue(limit: NonNullable<Limit>) {
  const payload = z.object({});
  const tags = () => ({ tenant: "acme" });
  const sync = defineJob({ payload, tags, ...(limit.perKey && { limitKey: () => "acme" }) });
  return createQueue({ jobs: defineJobs({ sync }), limits: { default: limit } });
}

type Queue = ReturnType<typeof createLimitedQueue>;

const classify = (text = ""): string => {
  if (/free (worker )?slot/.test(text)) return "due";
  return /its (rate |concurrency )?limit:/.test(text) ? "limited" : text;
};

/** Every way to ask why the newest job, `id`, waits. Each answers "limited" or "due". */
export function viewsOf(fixture: Fixture, queue: Queue, id: number) {
  const admin = createAdmin({ queue });
  const browser = browse(fixture, { queue });
  return {
    explainJob: async () => (await admin.explainJob(fixture.db, id))?.[0]?.reason,
    async findJobs() {
      const jobs = await admin.findJobs(fixture.db, { tags: { tenant: "acme" } }, { limit: 1 });
      const waitsFor = String(jobs[0]?.waitsFor);
      return { limit: "limited", worker: "due" }[waitsFor] ?? waitsFor;
    },
    async command() {
      const { output } = await runInProcess(["job", String(id), "--json"], fixture.url);
      return JSON.parse(output).reasons[0].reason;
    },
    list: async () =>
      classify(/class="reason">([^<]*)/.exec((await browser.get("/recent")).body)?.[1]),
    page: async () => classify((await browser.get(`/jobs/${id}`)).text),
  };
}
