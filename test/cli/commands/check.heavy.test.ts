import { afterAll, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { type CommandResult, runCommand } from "../command-line.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const APP = "test/cli/fixtures/app.ts";
const check = (...args: string[]): Promise<CommandResult> =>
  runCommand(["check", ...args], { databaseUrl: fixture.url });

test("the check command validates queued jobs against the job definitions in the app's TypeScript module", {
  timeout: 120_000,
}, async () => {
  await fixture.rows(`insert into queue_jobs (queue, name, payload) values ('old', 'sendMail', '{"email": "a"}'),
    ('default', 'mail', '{"recipients": [7]}'), ('default', 'fax', '{"recipients": []}')`);
  await fixture.rows(`insert into queue_user_schedules (name, key, cron, time_zone, settings, payload, last_due_at, next_due_at)
    values ('mail', 'ada', '* * * * *', 'UTC', '{}', '{"recipients": 7}', now(), now())`);
  const [all, old] = await Promise.all([check(APP), check(APP, "--queue", "old", "--json")]);
  expect(all.output).toContain(`name                 jobs  migrated  invalid  no handler
fax                     1         0        0           1
mail                    1         0        1           0
sendMail (now mail)     1         1        0           0

name  path          problem       jobs  example
mail  recipients.*  invalid_type     1  job 2
`);
  expect(all.output).toMatch(/mail +recipients +invalid_type +1 +schedule 1\n/);
  expect(all.output).toMatch(/forever:\s+old\./);
  expect(JSON.parse(old.output)).toMatchObject({ ok: true, otherQueues: ["old"] });
  expect([all.code, old.code]).toEqual([1, 0]);
});

test.each([
  ["nowhere.js", "File not found:"],
  ["README.md", "could not be imported"],
])(
  "check exits with 2 if it cannot load the file %s, and prints '%s'",
  { timeout: 120_000 },
  async (file, text) => {
    expect(await check(file)).toMatchObject({ code: 2, errors: expect.stringContaining(text) });
  },
);
