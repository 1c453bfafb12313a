import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { z } from "zod";
import { createDatabase040 } from "./database-0.4.0.js";
import { importRelease, type Release, type Version } from "./releases.js";

const DAY = { days: 1 };
const payload = z.object({ key: z.string(), to: z.string() });

/** A step without a range, which releases before 0.5.0 cannot parse. */
export const PATTERN = { cron: "0 8 1 1/6 *", timeZone: "Europe/Berlin" };
export const MISTYPED = "ada.example";
export const CORRECTED = "ada@example.com";

/** An app that uses the features added in 0.5.0, on that release or a later one. */
export function createMailApp({ queue: { createQueue, defineJob } }: Release) {
  const options = { payload, queue: "mails", maxAttempts: 1 };
  const key = (mail: z.output<typeof payload>): string => mail.key;
  const jobs = {
    letter: defineJob({ ...options, idempotencyKey: key, result: z.string() }),
    contact: defineJob({ ...options, debounce: { key, delay: DAY, maxDelay: DAY } }),
    newsletter: defineJob(options),
  };
  return createQueue({ jobs });
}

/** A call of the mail provider, with its step's idempotency key. */
export interface Call {
  readonly id: number;
  readonly step: string;
  readonly key: string;
}

/** Runs the due jobs, which fail if their address is mistyped. Returns the provider's calls. */
export async function sendMails(
  release: Release,
  db: NodePgDatabase,
  { isProviderDown = false } = {},
): Promise<readonly Call[]> {
  const calls: Call[] = [];
  const check = (to: string): void => {
    if (to === MISTYPED) throw new Error("Invalid address.");
  };
  await release.testing.drainJobs({
    queue: createMailApp(release),
    db,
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

/** Populates a database with the rows of earlier releases, plus every kind that 0.5.0 added. */
export async function createDatabase050(version: Version = "0.5.0") {
  const database = await createDatabase040(version);
  const release = await importRelease(version);
  await addSchedules(release, database.db);
  return { ...database, ...(await addMailJobs(release, database.db)) };
}

async function addSchedules(release: Release, db: NodePgDatabase): Promise<void> {
  const queue = createMailApp(release);
  const mail = { key: "news", to: CORRECTED };
  const schedules = { news: { job: "newsletter", payload: mail, ...PATTERN } } as const;
  const scheduler = release.scheduler.createScheduler({ queue, db, schedules });
  await scheduler.start();
  await scheduler.stop();
  await db.transaction((tx) => queue.schedule(tx, "newsletter", mail, { key: "ada", ...PATTERN }));
}

async function addMailJobs(release: Release, db: NodePgDatabase) {
  const app = createMailApp(release);
  const admin = release.admin.createAdmin({ queue: app });
  const add = async (name: "letter" | "contact", key: string): Promise<number> => {
    const { id } = await app.enqueueNow(db, name, { key, to: MISTYPED });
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
  await sendMails(release, db);

  const correct = (key: string) => ({ key, to: CORRECTED });
  await admin.requeue(db, ids.kept, { payload: correct("kept"), keepSteps: true });
  await admin.requeue(db, ids.restarted, { payload: correct("restarted"), fromStart: true });
  const successor = await app.enqueueNow(db, "contact", correct("ada"));
  await admin.runNow(db, successor.id);
  const calls = await sendMails(release, db, { isProviderDown: true });

  for (const id of [successor.id, ids.deleted]) await admin.deleteJob(db, id);
  await admin.deleteJob(db, ids.freed, { freeKey: true });
  return { ids, calls };
}
