// The sentences of problems and findings may change, so these programs do not read them.
import { createAdmin, type Problem, type ProblemOptions } from "drizzle-queue/admin";
import { afterAll, beforeEach, expect, test } from "vitest";
import { runCommand } from "../../../cli/command-line.js";
import { openFixture } from "../../../support/fixture.js";
import { queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const admin = createAdmin({ queue });
const text: string = expect.any(String);

const listProblems = (options: ProblemOptions): Promise<readonly Problem[]> =>
  admin.listProblems(db, options);

async function enqueueHoursAgo(): Promise<void> {
  await queue.enqueueNow(db, "deliver", "a");
  await fixture.rows(
    "update queue_jobs set created_at = now() - interval '3 hours', available_at = now() - interval '3 hours'",
  );
}

test("a running job is late once it exceeds its queue's `finishWithinByQueue`", async () => {
  await enqueueHoursAgo();
  await fixture.rows(
    `update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'busy',
       started_at = available_at, lease_until = now() + interval '1 hour'`,
  );
  expect(await listProblems({})).toEqual([]);
  expect(await listProblems({ finishWithinByQueue: { webhooks: { hours: 2 } } })).toMatchObject([
    { kind: "late", queue: "webhooks", jobName: "deliver", text },
  ] satisfies Problem[]);
  expect(await listProblems({ finishWithinByQueue: { webhooks: { hours: 4 } } })).toEqual([]);
  expect(await listProblems({ finishWithinByQueue: { default: { hours: 2 } } })).toEqual([]);
});

test("doctor prints what listProblems finds, as a hint of the check `problems`", async () => {
  await enqueueHoursAgo();
  const { output } = await runCommand(["doctor", "--json"], { databaseUrl: fixture.url });
  expect(JSON.parse(output).findings).toContainEqual(
    expect.objectContaining({ level: "hint", check: "problems" }),
  );
});
