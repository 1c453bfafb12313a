/** The commands whose prompts and rare cases are tested in a child process, by slower files. */
import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, afterEach, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { COMMANDS } from "../../../src/cli/command-list.js";
import { openFixture } from "../../support/fixture.js";
import { runInProcess } from "../in-process.js";

const queue = createQueue({
  jobs: {
    pay: defineJob({
      payload: z.string(),
      tags: (tenant) => ({ tenant }),
      orderingKey: (tenant) => tenant,
      holdKeyWhenFailed: true,
    }),
  },
});
const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const run = (line: string) => runInProcess(line.split(" "), fixture.url);
const enqueue = async (tenant: string) => (await queue.enqueueNow(fixture.db, "pay", tenant)).id;
const finish = (id: number, outcome: "done" | "failed") =>
  fixture.rows(
    "update queue_jobs set status = $2, outcome = $2, finished_at = now() where id = $1",
    [id, outcome],
  );
const readPayloads = async () =>
  (await fixture.rows("select payload from queue_jobs order by id")).map((row) => row["payload"]);

test.each(COMMANDS.map(({ name }) => name))("%s --help prints its usage", async (name) => {
  expect(await run(`${name} --help`)).toEqual({
    code: 0,
    output: expect.stringMatching(`^drizzle-queue ${name} [^]+\nExamples:\n  drizzle-queue `),
    errors: "",
  });
});

test.each([
  ["pause", "Did you mean pause-queue or pause-jobs or pause-schedule?"],
  ["status --verbose", "For usage, run: drizzle-queue status --help"],
  ["cancel --name a --name b", "--name was given different values"],
  ["update 1 --priority high", "a --priority from 0 to 9"],
  ["reschedule 1", "requires either --run-at or --delay"],
  ["requeue 1 2 --payload {}", "--payload takes a single job."],
  ["requeue 1 --payload {", "--payload must be JSON"],
])("%s exits with 2, and explains why", async (line, text) => {
  expect(await run(line)).toEqual({ code: 2, output: "", errors: expect.stringContaining(text) });
});

test("erase-tenant changes nothing without --yes, and then erases only that tenant", async () => {
  for (const tenant of ["acme", "acme2"]) await enqueue(tenant);
  expect((await run("erase-tenant acme")).errors).toContain("Pass --yes");
  expect((await run("erase-tenant acme --dry-run")).output).toMatch(/jobs +1\n\nDry run/);
  expect(await readPayloads()).toEqual(["acme", "acme2"]);
  expect(await run("erase-tenant acme --yes")).toMatchObject({ code: 0 });
  expect(await readPayloads()).toEqual(["acme2"]);
});

test.each([
  ["a slow", "", 2_000, "Looking for jobs: 2,000 rows read…\nLooking for jobs: 4,000 rows read…\n"],
  ["a quick", "", 0, ""],
  ["a script's", " --json", 2_000, ""],
])("%s erase-tenant shows progress only if it is of use", async (_, flag, stepMs, expected) => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, tags)
    select 'default', 'pay', '{}', '{"tenant": "acme"}' from generate_series(1, 4001)`,
  );
  let nowMs = Math.ceil(performance.now());
  const clock = vi.spyOn(performance, "now").mockImplementation(() => (nowMs += stepMs));
  onTestFinished(() => clock.mockRestore());
  const { errors, output } = await run(`erase-tenant acme --dry-run${flag}`);
  expect(errors.replaceAll(/^Looking for (?:limit keys|blocked jobs).*\n/gm, "")).toBe(expected);
  expect(output).not.toContain("Looking");
});

test("delete needs --yes with a filter, and keeps unfinished jobs and other tags", async () => {
  for (const tenant of ["acme", "acme2"]) await finish(await enqueue(tenant), "done");
  const queued = await enqueue("acme");
  expect(await run("delete --tag tenant=acme")).toMatchObject({ code: 2 });
  expect(await run(`delete ${queued}`)).toMatchObject({ code: 1 });
  expect(await readPayloads()).toEqual(["acme", "acme2", "acme"]);
  expect(await run("delete --tag tenant=acme --yes")).toMatchObject({ code: 0 });
  expect(await readPayloads()).toEqual(["acme2", "acme"]);
});

test("reschedule sets the due time of the job with a key", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "pay", "acme", { idempotencyKey: "INV-7" });
  const year = new Date().getUTCFullYear() + 1;
  const { code } = await run(
    `reschedule --name pay --key INV-7 --run-at ${year}-11-01T15:00+01:00`,
  );
  expect([code, (await fixture.job(id))?.availableMs]).toEqual([0, Date.UTC(year, 10, 1, 14)]);
});

test("doctor reports a key that a failed job blocks, until skip unblocks it", async () => {
  const [failed] = [await enqueue("acme"), await enqueue("acme")];
  await finish(failed, "failed");
  const readChecks = async (): Promise<string[]> =>
    JSON.parse((await run("doctor --json")).output).findings.map(
      ({ check }: { readonly check: string }) => check,
    );
  expect(await readChecks()).toContain("held_keys");
  expect(await run(`skip ${failed}`)).toMatchObject({ code: 0 });
  expect(await readChecks()).not.toContain("held_keys");
});

test("journal lists finished jobs, including those that have left the jobs table", async () => {
  const failed = await enqueue("acme");
  await finish(failed, "failed");
  await fixture.rows(
    `insert into queue_journal (id, queue, name, outcome, attempts, created_at, finished_at)
    values (4711, 'default', 'pay', 'done', 1, '2020-01-01', '2020-01-01')`,
  );
  expect((await run("journal")).output).toMatch(
    new RegExp(`^ *${failed} .* failed +pay.*\n *4711 .* done +pay`, "m"),
  );
  expect((await run("job 4711")).output).toContain("has moved to the journal");
});

test("user-schedules lists the schedules with a key", async () => {
  await fixture.db.transaction(async (tx) => {
    for (const key of ["ada", "ben"])
      await queue.schedule(tx, "pay", key, { key, cron: "0 9 * * *" });
  });
  const { output } = await run("user-schedules --key ada");
  expect(output).toMatch(/pay +ada +0 9 \* \* \* UTC +in /);
  expect(output).not.toContain("ben");
});

test.each([
  [["--grants", "app"], "--grants requires --to"],
  [["--to", "web"], "--to requires --grants"],
  [["--grants", "toString", "--to", "web"], "one of enqueue, app, worker, viewer, operator"],
  [["--grants", "app", "--to", ""], "--to must be 1 to 63 bytes long"],
  [["--grants", "app", "--to", "w".repeat(64)], "--to must be 1 to 63 bytes long"],
  [["--grants", "app", "--to", "public"], "would give every role access"],
  [["--grants", "app", "--to", "a", "--to", "b"], "--to was given different values"],
  [["--grants", "app", "--to", "web", "--enqueue"], "--grants and --enqueue print different SQL"],
  [["--max-payload-bytes", "100"], "--max-payload-bytes requires --enqueue"],
  [["--enqueue", "--max-payload-bytes", "0"], "--max-payload-bytes must be"],
  [["--enqueue", "--max-payload-bytes", "9999999999"], "--max-payload-bytes must be"],
])("sql %j is a usage error", async (args, message) => {
  expect(await runInProcess(["sql", ...args])).toEqual({
    code: 2,
    output: "",
    errors: expect.stringContaining(message),
  });
});
