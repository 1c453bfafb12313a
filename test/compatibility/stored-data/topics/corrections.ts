import { expect } from "vitest";
import { z } from "zod";
import { BACKDATE_SQL } from "../../../features/schedules/user-schedules-fixture.js";
import { type Deployment, defineTopic } from "../topic.js";

const DAY = { days: 1 };
const MISTYPED = "ada.example";
const CORRECTED = "ada@example.com";
/** It has a step without a range. */
const PATTERN = { cron: "0 8 1 1/6 *", timeZone: "Europe/Berlin" };

const payload = z.object({ key: z.string(), to: z.string() });

function open({ release }: Deployment) {
  const { createQueue, defineJob } = release.queue;
  const options = { payload, queue: "mails", maxAttempts: 1 };
  const key = (mail: z.output<typeof payload>): string => mail.key;
  const jobs = {
    letter: defineJob({ ...options, idempotencyKey: key, result: z.string() }),
    contact: defineJob({ ...options, debounce: { key, delay: DAY, maxDelay: DAY } }),
    newsletter: defineJob(options),
  };
  const queue = createQueue({ jobs });
  return { queue, admin: release.admin.createAdmin({ queue }) };
}

/** A call of the mail provider, with its step's idempotency key. */
interface Call {
  readonly id: number;
  readonly step: string;
  readonly key: string;
}

/** Runs the due jobs, which fail if their address is mistyped. Returns the provider's calls. */
async function sendMails(
  deployment: Deployment,
  { isProviderDown = false } = {},
): Promise<readonly Call[]> {
  const calls: Call[] = [];
  const check = (to: string): void => {
    if (to === MISTYPED) throw new Error("Invalid address.");
  };
  await deployment.release.testing.drainJobs({
    queue: open(deployment).queue,
    db: deployment.db,
    timeout: { minutes: 1 },
    handlers: {
      async letter({ payload: { to }, job: { id }, step }) {
        const draft = await step("draft", (key) => {
          calls.push({ id, step: "draft", key });
          return `Dear ${to}`;
        });
        check(to);
        const send = (key: string): void => {
          calls.push({ id, step: "send", key });
          if (isProviderDown) throw new Error("Unavailable.");
        };
        await step("send", send, { maxAttempts: 2, backoff: DAY });
        return `${draft}, sent to ${to}`;
      },
      contact: ({ payload: { to } }) => check(to),
      newsletter: () => undefined,
    },
  });
  return calls;
}

async function addSchedules(writer: Deployment): Promise<void> {
  const { release, db } = writer;
  const { queue } = open(writer);
  const mail = { key: "news", to: CORRECTED };
  const schedules = { news: { job: "newsletter", payload: mail, ...PATTERN } } as const;
  const scheduler = release.scheduler.createScheduler({ queue, db, schedules });
  await scheduler.start();
  await scheduler.stop();
  await db.transaction((tx) => queue.schedule(tx, "newsletter", mail, { key: "ada", ...PATTERN }));
}

export const corrections = defineTopic({
  title: "corrected payloads and stored patterns",
  since: "0.5.0",
  async write(writer) {
    const { db } = writer;
    const { queue, admin } = open(writer);
    await addSchedules(writer);
    const add = async (name: "letter" | "contact", key: string): Promise<number> => {
      const { id } = await queue.enqueueNow(db, name, { key, to: MISTYPED });
      await admin.runNow(db, id);
      return id;
    };
    const ids = {
      kept: await add("letter", "kept"),
      restarted: await add("letter", "restarted"),
      deleted: await add("letter", "deleted"),
      freed: await add("letter", "freed"),
      superseded: await add("contact", "ada"),
    };
    await sendMails(writer);

    const correct = (key: string) => ({ key, to: CORRECTED });
    await admin.requeue(db, ids.kept, { payload: correct("kept"), keepSteps: true });
    await admin.requeue(db, ids.restarted, { payload: correct("restarted"), fromStart: true });
    const successor = await queue.enqueueNow(db, "contact", correct("ada"));
    await admin.runNow(db, successor.id);
    const calls = await sendMails(writer, { isProviderDown: true });

    for (const id of [successor.id, ids.deleted]) await admin.deleteJob(db, id);
    await admin.deleteJob(db, ids.freed, { freeKey: true });
    return { ids, calls };
  },
  tests: {
    async "both payloads of a corrected job are duplicates"(upgraded, { ids }) {
      const { db } = upgraded;
      const { queue, admin } = open(upgraded);
      expect(await admin.getJob(db, ids.kept)).toMatchObject({
        payload: { to: CORRECTED },
        payloadEditedAt: expect.any(Date),
      });
      for (const to of [MISTYPED, CORRECTED])
        expect(await queue.enqueueNow(db, "letter", { key: "kept", to })).toMatchObject({
          id: ids.kept,
          created: false,
        });
    },

    async "the corrected functions resume with the same step keys"(upgraded, { ids, calls }) {
      const { db } = upgraded;
      const { admin } = open(upgraded);
      await admin.runNowMany(db, [ids.kept, ids.restarted]);
      const resumed = await sendMails(upgraded);
      expect(resumed).toHaveLength(2);
      expect(new Set(resumed)).toEqual(new Set(calls.filter(({ step }) => step === "send")));
      const resultOf = async (id: number) => (await admin.getJob(db, id))?.result;
      expect(await resultOf(ids.kept)).toBe(`Dear ${MISTYPED}, sent to ${CORRECTED}`);
      expect(await resultOf(ids.restarted)).toBe(`Dear ${CORRECTED}, sent to ${CORRECTED}`);
    },

    async "a deleted job's key keeps its outcome, unless it was freed"(upgraded, { ids }) {
      const enqueue = (key: string) =>
        open(upgraded).queue.enqueueNow(upgraded.db, "letter", { key, to: MISTYPED });
      expect(await enqueue("deleted")).toMatchObject({ id: ids.deleted, status: "failed" });
      expect(await enqueue("freed")).toMatchObject({ created: true });
    },

    async "a debounced job whose successor was deleted is not requeued"(upgraded, { ids }) {
      expect(await open(upgraded).admin.requeue(upgraded.db, ids.superseded)).toBe("outdated");
    },

    async "a schedule has its pattern and time zone"(upgraded) {
      expect(await open(upgraded).admin.listSchedules(upgraded.db)).toContainEqual(
        expect.objectContaining({ name: "news", ...PATTERN }),
      );
    },

    async "a user schedule whose cron step has no range fires"(upgraded) {
      const { release, db, pool } = upgraded;
      await pool.query(`${BACKDATE_SQL} where name = 'newsletter'`);
      const { queue } = open(upgraded);
      await using scheduler = release.scheduler.createScheduler({ queue, db, userSchedules: true });
      await scheduler.start();
      const enqueued = "select from queue_jobs where name = 'newsletter'";
      await expect.poll(async () => (await pool.query(enqueued)).rowCount).toBe(1);
    },
  },
});
