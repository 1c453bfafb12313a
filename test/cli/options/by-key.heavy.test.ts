import { afterAll, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { type CommandResult, runCommand } from "../command-line.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const run = (line: string): Promise<CommandResult> =>
  runCommand(line.split(" "), { databaseUrl: fixture.url });
const runJson = async (line: string): Promise<unknown> =>
  JSON.parse((await run(`${line} --json`)).output);

test("finds and changes jobs by idempotency key or ordering key", {
  timeout: 120_000,
}, async () => {
  await fixture.rows(`insert into queue_jobs (queue, name, payload, idempotency_key, ordering_key, blockers)
    values ('q', 'pay', '"secret"', 'a', 'ada', 0), ('q', 'pay', '1', 'b', 'ada', 1), ('q', 'pay', '1', 'c', 'bob', 0)`);
  await fixture.rows(`update queue_jobs set context = '{"token": "secret"}' where id = 1`);
  const [one, listed, page, missing, wrong] = await Promise.all([
    runJson("job --name pay --key b"),
    runJson("jobs --name pay --key a"),
    runJson("jobs --queue q --ordering-key ada --limit 1 --after 1"),
    run("run-now --name pay --key z"),
    run("cancel --ordering-key ada"),
  ]);
  expect(one).toMatchObject({ id: 2 });
  expect(listed).toMatchObject({ jobs: [{ id: 1 }] });
  expect(JSON.stringify(listed)).not.toContain("secret");
  expect(page).toMatchObject({ jobs: [{ id: 2 }], next: "2" });
  expect(missing).toMatchObject({ code: 1, output: expect.stringContaining("No job found") });
  expect(wrong).toMatchObject({ code: 2, errors: expect.stringContaining("requires --queue") });
  expect(await runJson("cancel --queue q --ordering-key ada --include-scheduled")).toEqual({
    jobs: [1, 2].map((id) => ({ id, answer: "cancelled" })),
  });
  expect(await runJson("requeue --name pay --key b --from-start")).toEqual({
    jobs: [{ id: 2, answer: "requeued" }],
  });
  await fixture.rows(
    "update queue_jobs set status = 'failed', outcome = 'failed', finished_at = now(), holds_key = true where id = 3",
  );
  expect(await runJson("skip --queue q --ordering-key bob")).toEqual({
    jobs: [{ id: 3, answer: "skipped" }],
  });
});

test("prints a hint about the tenant key format if a key matches nothing", {
  timeout: 120_000,
}, async () => {
  const lines = [
    "job --name pay --key z",
    "jobs --queue q --ordering-key z",
    "requeue --name pay --key z",
    "cancel --queue q --ordering-key z --include-scheduled",
    "journal --name pay --key z",
  ];
  for (const { output } of await Promise.all(lines.map(run)))
    expect(output).toContain(`'tenant:"<tenant>":z'`);
  expect((await run('job --name pay --key tenant:"acme":z')).output).not.toContain("<tenant>");
  expect((await run("pause-schedule pay --key z")).output).toContain("--tenant");
});

test("reschedule moves a job by key or id, and rejects a missing or invalid time", async () => {
  const [row] = await fixture.rows<{ id: number }>(
    "insert into queue_jobs (queue, name, payload, idempotency_key) values ('q', 'remind', '1', '7') returning id::int",
  );
  const id = Number(row?.id);
  expect(await runJson("reschedule --name remind --key 7 --run-at 2090-01-01T15:00+01:00")).toEqual(
    {
      jobs: [{ id, answer: "rescheduled" }],
    },
  );
  expect(
    await Promise.all([run(`reschedule ${id}`), run(`reschedule ${id} --delay 5`)]),
  ).toMatchObject([
    { code: 2, errors: expect.stringContaining("either --run-at or --delay") },
    { code: 2, errors: expect.stringContaining("such as 90s") },
  ]);
  expect(await fixture.job(id)).toMatchObject({ availableMs: Date.UTC(2090, 0, 1, 14) });
  expect(await run(`reschedule ${id} --delay 2h`)).toMatchObject({ code: 0 });
  const delayMs = Number((await fixture.job(id))?.availableMs) - Date.now();
  expect(Math.round(delayMs / 3_600_000)).toBe(2);
});
