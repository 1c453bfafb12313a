import process from "node:process";
import { changedShape, createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin, type RequeueOptions } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { z } from "zod";
import { runCommandLine } from "../../src/cli/run-command-line.js";
import { parseStoredValue } from "../../src/define/parse-payload.js";
import { insertJobsSql } from "../admin/fixture.js";
import { browse } from "../dashboard/fixture.js";
import { type Fixture, openFixture } from "../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({ jobs: { watched: defineJob({ payload: z.object({}) }) } });
const admin = createAdmin({ queue });

/** Runs a command in this process, and returns its output. */
async function runCommand(...args: string[]): Promise<string> {
  using write = vi.spyOn(process.stdout, "write").mockReturnValue(true);
  expect(await runCommandLine([...args, "--url", fixture.url])).toBe(0);
  return write.mock.calls.map(([text]) => String(text)).join("");
}

const conflict = (names: string): unknown =>
  expect.objectContaining({
    code: "INVALID_OPTION",
    message: expect.stringContaining(`${names} are the same option`),
  });

test.each([
  ["listHolds", "listThrottles"],
  ["endHold", "clearThrottle"],
  ["listHeldUpKeys", "listBlockedKeys"],
  ["listFullKeys", "listSaturatedKeys"],
] as const)("admin.%s is admin.%s", (deprecated, current) => {
  expect(admin[deprecated]).toBeTypeOf("function");
  expect(admin[deprecated]).toBe(admin[current]);
});

test("changedShape converts a stored payload with lift", () => {
  const schema = changedShape({ from: z.string(), to: z.array(z.string()), lift: (id) => [id] });
  expect(parseStoredValue(schema, "a")).toMatchObject({ ok: true, output: ["a"] });
});

test("holds sets the throttle of a snooze", () => {
  const delay = { seconds: 1 };
  expect(new SnoozeJob({ delay, throttle: "queue" }).holds).toBe("queue");
  expect(new SnoozeJob({ delay, holds: "queue" }).holds).toBe("queue");
  expect(new SnoozeJob({ delay, holds: "queue", throttle: "queue" }).holds).toBe("queue");
  expect(() => new SnoozeJob({ delay, holds: "queue", throttle: "limitKey" })).toThrow(
    conflict("throttle and holds"),
  );
});

test("reach sets the scanLimit of listFailures", async () => {
  const { db } = fixture;
  await fixture.rows(insertJobsSql("failed"), [3]);
  const expected = await admin.listFailures(db, { scanLimit: 1 });
  expect(expected.isAtLeast).toBe(true);
  expect(await admin.listFailures(db, { reach: 1 })).toEqual(expected);
  await expect(admin.listFailures(db, { reach: 1, scanLimit: 2 })).rejects.toEqual(
    conflict("scanLimit and reach"),
  );
});

const requeue = (id: number, options: RequeueOptions) => admin.requeue(fixture.db, id, options);

test.each<[string, (id: number) => Promise<unknown>]>([
  ["fromStart", (id) => requeue(id, { fromStart: true })],
  ["anew", (id) => requeue(id, { anew: true })],
  ["--from-start", (id) => runCommand("requeue", `${id}`, "--yes", "--from-start")],
  ["--anew", (id) => runCommand("requeue", `${id}`, "--yes", "--anew")],
  [
    "requeue-anew",
    (id) => browse(fixture).post(`/jobs/${id}`, { action: "requeue-anew", job: `${id}` }),
  ],
])("%s requeues a job without its steps", async (_, act) => {
  const [{ id } = { id: 0 }] = await fixture.rows<{ id: number }>(insertJobsSql("failed"), [1]);
  await fixture.rows(
    "insert into queue_steps (job_id, kind, name, position, ended_at) values ($1, 'step', 'pay', 1, now())",
    [id],
  );
  await act(id);
  expect(await fixture.job(id)).toMatchObject({ status: "queued" });
  expect(await fixture.rows("select from queue_steps where name = 'pay'")).toEqual([]);
});

test("anew must agree with fromStart", async () => {
  await expect(requeue(1, { anew: true, fromStart: false })).rejects.toEqual(
    conflict("fromStart and anew"),
  );
});

test.each<[string, () => Promise<unknown>]>([
  ["the command clear-throttle", () => runCommand("clear-throttle", "llm")],
  ["the command end-hold", () => runCommand("end-hold", "llm")],
  ["the form action end-hold", () => browse(fixture).post("", { action: "end-hold", name: "llm" })],
])("%s clears a throttle", async (_, act) => {
  await fixture.rows(
    "insert into queue_limits (queue, of_queue, limit_key, held_until) values ('x', 'llm', '', now() + interval '1 hour')",
  );
  expect(await admin.listThrottles(fixture.db)).toHaveLength(1);
  await act();
  expect(await admin.listThrottles(fixture.db)).toEqual([]);
});

test("help texts and errors suggest only the new names", async () => {
  const help = (await runCommand("--help")) + (await runCommand("requeue", "--help"));
  expect(help).toMatch(/clear-throttle.*--from-start/s);
  expect(help).not.toMatch(/end-hold|anew/);
  await expect(requeue(1, { again: true } as RequeueOptions)).rejects.toThrow(
    "Known options: fromStart, from, ",
  );
});
