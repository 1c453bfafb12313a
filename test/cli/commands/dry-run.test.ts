/** Compares each dry run, made by a read-only role, with the real command. */

import { afterAll, afterEach, expect, test } from "vitest";
import { roleGrantsSql } from "../../../src/db/grants/roles.js";
import { queue } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { insertMixedJobs } from "../../support/mixed-jobs.js";
import { runInProcess } from "../in-process.js";

const fixture = await openFixture();
const role = `${fixture.name}_viewer`;
await fixture.rows(`create role ${role}; ${roleGrantsSql(queue.tables, "viewer", role)}`);
const viewerUrl = new URL(fixture.url);
viewerUrl.searchParams.set("options", `--role=${role}`);
afterEach(() => fixture.clear());
afterAll(async () => {
  await fixture.rows(`drop owned by ${role}; drop role ${role}`);
  await fixture.close();
});

const run = (line: string, url = fixture.url) => runInProcess(`${line} --json`.split(" "), url);
const dryRun = (line: string) => run(`${line} --dry-run`, viewerUrl.href);

test.each([
  ["cancel IDS", "cancelled requested"],
  ["cancel --retrying", "cancelled"],
  ["run-now IDS", "due blocked waits"],
  ["run-now --name report --skip-scheduled", "due blocked waits"],
  ["requeue IDS", "requeued"],
  ["requeue IDS --from unknown", "requeued"],
  ["reschedule IDS --delay 1h", "rescheduled"],
  ["update IDS --priority 1", "updated"],
  ["skip IDS", "skipped"],
  ["delete IDS", "deleted"],
])("%s changes the jobs that its dry run counts", async (command, successes) => {
  const ids = [...(await insertMixedJobs(fixture)).keys()];
  const [pruned, missing] = [900_001, 900_002];
  await fixture.rows(
    `insert into queue_processed_keys (job_id, name, idempotency_key) values (${pruned}, 'report', 'a')`,
  );
  const line = command.replace("IDS", [...ids, pruned, missing].join(" "));
  const dry = await dryRun(line);
  const real = await run(line);
  expect(dry).toMatchObject({ code: 0, errors: "" });
  const jobs: { id: number; answer: string }[] = JSON.parse(real.output).jobs;
  const changed = jobs.filter(({ answer }) => successes.split(" ").includes(answer));
  expect(JSON.parse(dry.output)).toMatchObject({
    selected: changed.map(({ id }) => id),
    unchanged: jobs.filter((job) => !changed.includes(job)),
  });
});

test.each([
  "update 1",
  "update 1 --priority 10",
  "reschedule 1",
  "reschedule 1 --run-at soon",
  "cancel 1 --include-scheduled --skip-scheduled",
])("the dry run of %s is refused like the command", async (line) => {
  expect(await dryRun(line)).toEqual({ ...(await run(line)), code: 2 });
});
