import { afterAll, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { type CommandResult, runCommand } from "../command-line.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const APP = ["--app", "test/cli/fixtures/app.ts"];
const run = (...args: string[]): Promise<CommandResult> =>
  runCommand(args, { databaseUrl: fixture.url });
const requeue = (payload: string, ...args: string[]): Promise<CommandResult> =>
  run("requeue", "1", "--payload", payload, ...args);

test("requeue --payload validates with the app's module, and exits although the app keeps a timer", {
  timeout: 120_000,
}, async () => {
  await fixture.rows(`insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
    values ('default', 'sendMail', '{"recipients": 7}', 'failed', 'failed', now())`);
  const fixed = '{"recipients": ["ada"]}';
  const refused = await Promise.all([
    requeue(fixed),
    requeue("@nowhere.json", ...APP),
    requeue('{"recipients": 8}', ...APP),
    requeue('{"recipients": 8}', ...APP, "--dry-run"),
    run("update", "1", "--payload", '{"recipients": 8}', ...APP, "--dry-run"),
  ]);
  expect(refused).toMatchObject(
    ["--app src/queue.ts", "must be JSON", ...Array(3).fill("is invalid: recipients")].map(
      (text) => ({
        code: 2,
        errors: expect.stringContaining(text),
      }),
    ),
  );
  expect(await requeue(fixed, ...APP)).toMatchObject({ code: 0 });
  const [again, shown] = await Promise.all([
    requeue('{"recipients": []}', ...APP),
    run("job", "1"),
  ]);
  expect(again).toMatchObject({ code: 1, output: expect.stringContaining("cancel the job first") });
  expect(shown.output).toContain("payload edited");
  expect(await run("update", "1", "--payload", '{"recipients": ["bo"]}', ...APP)).toMatchObject({
    code: 0,
  });
  expect(await fixture.rows("select status, payload from queue_jobs")).toEqual([
    { status: "queued", payload: { recipients: ["bo"] } },
  ]);
});

test("delete --free-key frees the key of a job that is already deleted", {
  timeout: 120_000,
}, async () => {
  await fixture.rows(`insert into queue_jobs (queue, name, payload, idempotency_key, status, outcome, finished_at)
    values ('default', 'fax', '{}', 'a', 'failed', 'failed', now())`);
  const args = ["delete", "--name", "fax", "--key", "a"];
  const taken = () =>
    fixture.rows("select from queue_processed_keys where coalesce(expires_at > now(), true)");
  await run(...args);
  expect(await taken()).toHaveLength(1);
  expect(await run(...args, "--free-key")).toMatchObject({ code: 0 });
  expect(await taken()).toHaveLength(0);
});

test.each([
  ["requeue", "failed"],
  ["update", "queued"],
])("%s --payload finds a renamed job by its current name", async (command, status) => {
  await fixture.rows("delete from queue_jobs");
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, idempotency_key, status, outcome, finished_at)
     select 'default', name, '{}', 'k', $1, nullif($1, 'queued'), case $1 when 'failed' then now() end
     from unnest(array['sendMail', 'fax']) as name`,
    [status],
  );
  await run(command, "--name", "mail", "--key", "k", "--payload", '{"recipients": []}', ...APP);
  expect(await fixture.rows("select name from queue_jobs where payload <> '{}'")).toEqual([
    { name: "sendMail" },
  ]);
});
