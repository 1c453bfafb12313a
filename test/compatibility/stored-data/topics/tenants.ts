import { expect } from "vitest";
import { createEventSpy } from "../../../support/events.js";
import {
  ACME,
  createTenantApp,
  createTenantWorker,
  FLOWS,
  type Flow,
  type Service,
} from "../../tenant-app.js";
import { type Deployment, defineTopic } from "../topic.js";

const RATED = { queue: "rated", limitKey: "acme" };

function open({ release }: Deployment) {
  const app = createTenantApp(release);
  return { app, admin: release.admin.createAdmin({ queue: app }) };
}

export const tenants = defineTopic({
  title: "tenants, step options and output",
  since: "0.3.0",
  async write(writer) {
    const { release, db } = writer;
    const { app, admin } = open(writer);
    const service: Service = { isBroken: true, calls: [] };
    const spy = createEventSpy();
    await using worker = createTenantWorker(release, db, service, [spy.listener]);
    await worker.start();
    const begin = async (flow: Flow): Promise<number> => {
      const { id } = await app.enqueueNow(db, "flow", flow, ACME);
      await spy.next("job.waits", ({ jobId }) => jobId === id);
      return id;
    };
    const add = async (name: "rated" | "unique" | "newest"): Promise<number> =>
      (await app.enqueueNow(db, name as "unique", "a", ACME)).id;
    const flows: Record<string, number> = {};
    for (const flow of FLOWS) flows[flow] = await begin(flow);
    const rewound = flows["is rewound"] ?? 0;
    await admin.runNow(db, rewound);
    await spy.next("job.failed", ({ jobId }) => jobId === rewound);
    await admin.requeue(db, rewound, { from: "first" });
    await spy.next("job.waits", ({ jobId }) => jobId === rewound);
    const cancelled = await begin("retries");
    const rated = await add("rated");
    await spy.next("job.snoozed");
    await add("unique");
    await spy.next("job.done", ({ jobName }) => jobName === "unique");
    await worker.stop();

    await admin.cancel(db, cancelled);
    await admin.setLimit(db, RATED, { running: 2, starts: { count: 2, per: { days: 1 } } });
    await db.transaction(async (tx) => {
      await app.send(tx, "go", "a", "foreign", { context: { org: "other" } });
      await app.send(tx, "go", "a", "yes", { ...ACME, idempotencyKey: "once" });
      await app.schedule(tx, "subscriber", "a", { ...ACME, key: "a", cron: "0 8 * * *" });
      await app.pauseSchedule(tx, "subscriber", { ...ACME, key: "a" });
    });
    const ids = { rated, unique: await add("unique"), newest: await add("newest") };
    return { ids, flows, calls: service.calls };
  },
  tests: {
    async "a tenant's keys find their jobs, messages and schedules"(upgraded, { ids }) {
      const { db } = upgraded;
      const { app, admin } = open(upgraded);
      for (const name of ["unique", "newest"] as const)
        expect(await app.enqueueNow(db, name as "unique", "a", ACME)).toMatchObject({
          id: ids[name],
          created: false,
        });
      expect(await admin.listUserSchedules(db, { tenant: "acme" })).toMatchObject([
        { name: "subscriber" },
      ]);
      await db.transaction(async (tx) => {
        const options = { ...ACME, idempotencyKey: "once" };
        expect(await app.send(tx, "go", "a", "yes", options)).toMatchObject({ created: false });
        expect(await app.resumeSchedule(tx, "subscriber", { ...ACME, key: "a" })).toBe("resumed");
      });
    },

    async "each function resumes with its step keys and its output"(upgraded, notes) {
      const { release, db } = upgraded;
      const { ids, flows, calls } = notes;
      const { admin } = open(upgraded);
      expect(await admin.clearThrottle(db, RATED)).toBe(true);
      await admin.runNowMany(db, [...Object.values(flows), ids.rated, ids.newest]);
      const service: Service = { isBroken: false, calls: [] };
      const spy = createEventSpy();
      await using worker = createTenantWorker(release, db, service, [spy.listener]);
      await worker.start();

      const anyKey: string = expect.any(String);
      const results: Record<string, unknown> = {};
      for (const [flow, id] of Object.entries(flows)) {
        await spy.next("job.done", ({ jobId }) => jobId === id);
        results[flow] = (await admin.getJob(db, id))?.result;
        const key = flow === "waits" ? anyKey : calls.findLast((call) => call.id === id)?.key;
        expect(service.calls.filter((call) => call.id === id)).toEqual([{ id, step: "last", key }]);
        expect((await admin.readOutput(db, id)).chunks).toEqual(["first", "last"]);
      }
      expect(results).toEqual({
        retries: "first",
        "falls back": "invoice",
        races: "fast",
        restarts: "first",
        waits: "yes",
        "is rewound": "first",
      });
      for (const name of ["undo", "unique", "newest", "rated", "subscriber"])
        await spy.next("job.done", ({ jobName }) => jobName === name);
    },

    async "the override's rate counts the start from before the upgrade"(upgraded) {
      const { db } = upgraded;
      const { app, admin } = open(upgraded);
      expect(await admin.listOverrides(db)).toContainEqual(
        expect.objectContaining({
          ...RATED,
          limit: { running: 2, starts: { count: 2, perMs: 86_400_000 } },
        }),
      );
      const { id } = await app.enqueueNow(db, "rated", "b", ACME);
      expect(await admin.explainJob(db, id)).toContainEqual(
        expect.objectContaining({ reason: "limited" }),
      );
    },
  },
});
