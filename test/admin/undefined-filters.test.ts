/** An unset variable must not turn a filter off: in the admin API, the CLI or the dashboard. */
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../cli/in-process.js";
import { browse, hiddenFields } from "../dashboard/fixture.js";
import { DRIVERS } from "../support/drivers.js";
import { openFixture } from "../support/fixture.js";

const payload = z.object({ user: z.string() });
const queue = createQueue({
  jobs: {
    mail: defineJob({ payload, tags: () => ({ team: "a" }), orderingKey: () => "k" }),
    shared: defineJob({ payload, sharedKeys: true, keepKey: "while open" }),
  },
  context: { schema: z.string(), tenant: (tenant) => tenant },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
afterAll(() => fixture.close());

beforeEach(async () => {
  await fixture.rows("delete from queue_jobs");
  const job = { user: "ada" };
  for (const context of ["acme", "initech"])
    await queue.enqueueNow(fixture.db, "mail", job, { context });
  await queue.enqueueNow(fixture.db, "shared", job, { context: "acme", idempotencyKey: "k" });
});

const countQueued = async (): Promise<number> =>
  (await fixture.rows("select from queue_jobs where status = 'queued'")).length;

const tags = { team: "a" };
const ORDERING_KEY = { queue: "default", orderingKey: 'tenant:"acme":k' };
const SHARED_KEY = { name: "shared", idempotencyKey: "k" };
const FILTERS = `status name queue error retrying phase since until enqueuedSince enqueuedUntil payload where`;

type Case = readonly [method: keyof typeof admin, rest: object, fields: string];

const REJECTED: readonly Case[] = [
  ...(["cancelMany", "requeueMany", "runNowMany", "skipMany"] as const).flatMap<Case>((method) => [
    [method, { tags }, FILTERS],
    [method, ORDERING_KEY, "status tenant"],
  ]),
  ["listJobIds", { tags }, FILTERS],
  ["listJobIds", { status: "queued" }, `${FILTERS} limitKey`],
  ["listJobs", { status: "queued" }, "payload where"],
  ["findJobs", { tags }, "payload where"],
  ["findJobs", ORDERING_KEY, "tenant"],
  ["countTaggedJobs", { tags }, "payload where"],
  ["listUserSchedules", {}, "tenant key"],
  ["listJournal", {}, "tenant id idempotencyKey"],
  ["listJournal", { id: 1 }, "tenant"],
  ["cancel", SHARED_KEY, "tenant"],
  ["deleteJob", SHARED_KEY, "tenant"],
  ["removeUserSchedule", { name: "shared", key: "k" }, "tenant"],
];

describe.each(DRIVERS)("on $driver", ({ open }) => {
  const { db, close } = open(fixture.url);
  afterAll(close);
  const call = (method: keyof typeof admin, filter: object): Promise<unknown> =>
    Reflect.apply(admin[method], undefined, [db, filter]);

  test.each(REJECTED)("%s with %j rejects an undefined %s", async (method, rest, fields) => {
    for (const field of fields.split(" "))
      await expect(call(method, { ...rest, [field]: undefined })).rejects.toMatchObject({
        code: "INVALID_OPTION",
        message: `${method}(): ${field} is undefined. Ignoring it could select rows that you did not mean, so pass a value, or skip the call if you have none.`,
      });
    expect(await countQueued()).toBe(3);
  });

  test("an undefined filter that a getter of a class returns is rejected too", async () => {
    class Filter {
      readonly tags = tags;
      get name(): undefined {
        return undefined;
      }
    }
    await expect(call("cancelMany", new Filter())).rejects.toThrow("name is undefined");
  });

  test("a read accepts undefined for its page, and for filters that name no owner", async () => {
    const unset = { name: undefined, limit: undefined, after: undefined };
    const filter = { ...unset, status: "queued", queue: undefined, since: undefined } as const;
    expect((await admin.listJobs(db, filter)).jobs).toHaveLength(3);
    expect(await admin.findJobs(db, { tags, name: undefined, status: undefined })).toHaveLength(2);
    expect((await admin.listJournal(db, { ...unset, before: undefined })).entries).toEqual([]);
    expect(await admin.listUserSchedules(db, unset)).toEqual([]);
  });
});

test.each([
  ..."name queue status error phase since until enqueued-since enqueued-until where tag limit-key"
    .split(" ")
    .map((flag) => `cancel --enqueued-since 1h --include-scheduled --${flag}=`),
  "cancel --include-scheduled --tag tenant=",
  "cancel --include-scheduled --where user=",
  "cancel --include-scheduled --queue default --ordering-key=",
  "cancel --name shared --key=",
  "cancel --include-scheduled --name --queue default",
  "user-schedules --tenant=",
  "user-schedules --key=",
  "remove-schedule shared --key k --tenant=",
  "journal --id=",
  "journal --name mail --key=",
  "limits --limit-key=",
  "clear-throttle default --limit-key=",
])("an empty shell variable stops the command %s", async (line) => {
  expect((await runInProcess(line.split(" "), fixture.url)).code).toBe(2);
  expect(await countQueued()).toBe(3);
});

describe("in the dashboard", () => {
  const browser = browse(fixture, { queue, showPayloads: true });

  test.each(["name", "queue", "tag", "where", "limitKey", "enqueuedSince"])(
    "a script's bulk action with an empty %s changes nothing",
    async (field) => {
      const page = await browser.post(`/jobs?status=queued&${field}=`, { action: "cancel:all" });
      expect([page.status, await countQueued()]).toEqual([400, 3]);
      expect(page.text).toContain("is empty, so nothing was changed");
    },
  );

  test("an operator who leaves fields empty can list, preview and confirm", async () => {
    const path = "/jobs?status=queued&name=mail&queue=&tag=&where=";
    const { once = "" } = hiddenFields(await browser.get(path), "shown");
    const preview = await browser.post(path, { action: "cancel:all", once });
    await browser.post(path, { ...hiddenFields(preview, "confirmed"), confirmed: "yes" });
    expect(await countQueued()).toBe(1);
  });
});
