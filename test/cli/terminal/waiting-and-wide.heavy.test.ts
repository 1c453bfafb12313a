import { afterAll, afterEach, expect, test } from "vitest";
import { insertJobsSql } from "../../admin/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { runCommand } from "../command-line.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const run = async (line: string): Promise<string> =>
  (await runCommand(line.split(" "), { databaseUrl: fixture.url })).output;

test("status counts a retrying job as scheduled only in JSON", async () => {
  await fixture.rows(insertJobsSql("queued"), [1]);
  await fixture.rows(
    "update queue_jobs set attempts = 1, waits_for = 'retry', available_at = now() + '1 hour'",
  );
  expect(await run("status")).toMatch(/scheduled +retrying +blocked.*\n\w+ +\w+ +0 +0 +1 +0/);
  expect(JSON.parse(await run("status --json")).counts).toMatchObject([{ scheduled: 1 }]);
});

test("piped lists have room for the payload and the error", async () => {
  const text = "the customer has no billing address ".repeat(3).trim();
  await fixture.rows(insertJobsSql("failed"), [1]);
  await fixture.rows(`update queue_jobs set payload = '"${text}"', last_error = '${text}'`);
  expect(await run("jobs --payload")).toContain(`"${text}"`);
  expect(await run("failures")).toContain(text);
});
