// Scripts and bookmarks hold the ids that 0.12.0 printed for error groups, so each must keep
// selecting the same jobs. A later release may group errors differently and print other ids, so
// these programs do not list the groups.
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import { runCommand } from "../../../cli/command-line.js";
import { openFixture } from "../../../support/fixture.js";
import { idle, queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

/** Each id, with the messages of the errors that 0.12.0 put in its group. */
const GROUPS: readonly (readonly [error: string, messages: readonly string[]])[] = [
  ["771634a320c2a2bb", ["Webhook failed: 410", "Webhook failed: 503"]],
  ["8af8ba78916bf553", ["Request failed with status code 404"]],
  ["bbd5cdfa87252eab", ["Request failed with status code 429"]],
  ["5aec42a06ffd5e5e", ["No user ann@app.example", "No user 42"]],
  ["5971949e85b2633f", ["The signature is invalid"]],
];

const admin = createAdmin({ queue });
const dashboard = createDashboard({ queue, db, basePath: "/queue", authorize: () => true });

const fail = ({ payload }: { payload: string }) => Promise.reject(new Error(payload));

// Each message has a failed job and a retrying one.
beforeEach(async () => {
  await fixture.clear();
  for (const message of GROUPS.flatMap(([, messages]) => messages)) {
    await queue.enqueueNow(db, "deliver", message);
    await queue.enqueueNow(db, "redeliver", message);
  }
  await createDrain({
    queue,
    db,
    handlers: { ...idle, deliver: fail, redeliver: fail },
    maxDuration: { minutes: 1 },
    instrumentation: [],
  }).now();
});

type Jobs = readonly { readonly id: number }[];
const toIds = (jobs: Jobs): ReadonlySet<number> => new Set(jobs.map(({ id }) => id));

async function findIds(condition: string, ...values: unknown[]): Promise<ReadonlySet<number>> {
  const rows = await fixture.rows(`select id from queue_jobs where ${condition}`, values);
  return new Set(rows.map((row) => Number(row["id"])));
}

async function run(...args: string[]): Promise<string> {
  const { code, output, errors } = await runCommand(args, { databaseUrl: fixture.url });
  expect(code, errors).toBe(0);
  return output;
}

const listByCommand = async (...flags: string[]): Promise<ReadonlySet<number>> =>
  toIds(JSON.parse(await run("jobs", ...flags, "--json")).jobs);

async function listByUrl(query: string): Promise<ReadonlySet<number>> {
  const response = await dashboard(new Request(`https://app.example/queue/jobs?${query}`));
  const links = (await response.text()).matchAll(/href="[^"]*\/jobs\/(\d+)/g);
  return new Set([...links].map(([, id]) => Number(id)));
}

describe.for(GROUPS)("the error id %s", ([error, messages]) => {
  const findGroup = (name: string) =>
    findIds("name = $1 and payload #>> '{}' = any($2)", name, messages);

  test("selects its failed jobs", async () => {
    const group = await findGroup("deliver");
    expect(group.size).toBe(messages.length);
    expect(toIds((await admin.listJobs(db, { status: "failed", error })).jobs)).toEqual(group);
    expect(await listByCommand("--error", error)).toEqual(group);
    expect(await listByUrl(`status=failed&error=${error}`)).toEqual(group);

    await run("requeue", "--error", error);
    expect(await findIds("name = 'deliver' and status = 'queued'")).toEqual(group);
  });

  test("selects its retrying jobs", async () => {
    const group = await findGroup("redeliver");
    const { jobs } = await admin.listJobs(db, { status: "queued", retrying: true, error });
    expect(toIds(jobs)).toEqual(group);
    expect(await listByCommand("--retrying", "--error", error)).toEqual(group);
    expect(await listByUrl(`status=queued&retrying=true&error=${error}`)).toEqual(group);
  });
});
