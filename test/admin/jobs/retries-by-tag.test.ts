import { createQueue, defineJob } from "drizzle-queue";
import { type ByTags, createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { browse } from "../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const retries = { maxAttempts: 3, backoff: { hours: 1 } };
const payload = z.object({ tenant: z.string(), error: z.string() });
const queue = createQueue({
  jobs: { print: defineJob({ payload, tags: ({ tenant }) => ({ tenant }), ...retries }) },
});
const admin = createAdmin({ queue });
const ids = new Map<string, number>();
const runCli = async (line: string) =>
  JSON.parse((await runInProcess([...line.split(" "), "--json"], fixture.url)).output);

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  const { db } = fixture;
  for (const tenant of ["acme", "globex"])
    for (const error of ["handler", "step", "other"])
      ids.set(`${tenant} ${error}`, (await queue.enqueueNow(db, "print", { tenant, error })).id);
  const worker = createWorker({
    queue,
    db,
    instrumentation: [],
    handlers: {
      print: ({ step, payload: { error } }) => {
        const fail = () => Promise.reject(new Error(error));
        return error === "step" ? step("print", fail, retries) : fail();
      },
    },
  });
  await worker.start();
  const listRetrying = () => admin.listJobIds(db, { status: "queued", retrying: true });
  await waitUntil("all jobs are retrying", async () => (await listRetrying()).length === 6);
  await worker.stop();
});
afterAll(() => fixture.close());

describe.each(["handler", "step"])("one tenant's retrying jobs, by the error of a %s", (kind) => {
  let filter: ByTags<{ tenant: string }>;
  let id: number | undefined;
  beforeAll(async () => {
    const groups: { error: string; latest: { lastError: string } }[] = (await runCli("status"))
      .retrying;
    const error = groups.find(({ latest }) => latest.lastError.includes(kind))?.error;
    filter = { tags: { tenant: "acme" }, retrying: true, error };
    id = ids.get(`acme ${kind}`);
  });

  test("the API lists and counts them", async () => {
    expect(await admin.findJobs(fixture.db, filter)).toMatchObject([{ id }]);
    expect(await admin.listJobIds(fixture.db, filter)).toEqual([id]);
    expect(await admin.countTaggedJobs(fixture.db, filter)).toMatchObject({ queued: 1 });
  });

  test("the dashboard lists them", async () => {
    const path = `/jobs?tag=tenant=acme&retrying=true&error=${filter.error}`;
    const { text } = await browse(fixture).get(path);
    expect(new Set(text.match(/#\d+/g))).toEqual(new Set([`#${id}`]));
  });

  test("the CLI lists and cancels them", async () => {
    const flags = `--tag tenant=acme --retrying --error ${filter.error}`;
    expect((await runCli(`jobs ${flags}`)).jobs).toMatchObject([{ id }]);
    const before = await admin.listJobIds(fixture.db, { status: "queued" });
    await runCli(`cancel ${flags} --yes`);
    const after = await admin.listJobIds(fixture.db, { status: "queued" });
    expect(before.filter((each) => !after.includes(each))).toEqual([id]);
  });
});
