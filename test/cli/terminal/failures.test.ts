import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { runInProcess } from "../in-process.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const run = (...args: string[]) => runInProcess(args, fixture.url);

const insertFailed = (name: string, errors: readonly string[]) =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, last_error)
     select 'default', $1, '{}', 'failed', 'failed', now() - interval '2 minutes 5 seconds', error
     from unnest($2::text[]) as error`,
    [name, errors],
  );

test("the failures command groups jobs by error, and --error lists and requeues a group", async () => {
  await insertFailed("report", ["Error: no paper for order 7", "Error: no paper for order 8"]);
  await insertFailed("letter", ["Error: no ink"]);
  const { code, output } = await run("failures");
  expect(code).toBe(0);
  const [, error = ""] =
    /^(\w+) +2  2 min ago  report  Error: no paper for order 8$/m.exec(output) ?? [];
  expect(output).toMatch(/^\w+ +1  2 min ago  letter  Error: no ink$/m);
  const listed = await run("jobs", "--error", error, "--json");
  expect(JSON.parse(listed.output).jobs).toHaveLength(2);
  const requeued = await run("requeue", "--error", error);
  expect(requeued.output.match(/requeued/g)).toHaveLength(2);
  const filtered = await run("failures", "--name", "report");
  expect(filtered.output.trim()).toBe("No failed jobs found.");
  const remaining = JSON.parse((await run("failures", "--json")).output);
  expect(remaining).toMatchObject({ count: 1, isAtLeast: false, groups: [{ jobs: 1 }] });
});

test("rejects a malformed --error, and --error on a command that does not act on failed jobs", async () => {
  const wrong = await run("jobs", "--error", "no paper");
  expect({ code: wrong.code, errors: wrong.errors }).toEqual({
    code: 2,
    errors: expect.stringContaining("error must be"),
  });
  expect((await run("cancel", "--error", "1")).code).toBe(2);
});
