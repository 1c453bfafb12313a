import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { runInProcess } from "../in-process.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const run = (...args: string[]) => runInProcess(args, fixture.url);

/** Inserts jobs with the given status, and returns their ids. */
async function insert(status: string, count = 1, name = "report"): Promise<number[]> {
  const rows = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, status, available_at, outcome, finished_at, lease_until)
     select 'default', $3, '{}', $1, now() + interval '1 hour',
       case when $1 in ('failed', 'done') then $1 end, case when $1 in ('failed', 'done') then now() end,
       case when $1 = 'running' then now() + interval '1 minute' end
     from generate_series(1, $2::int) returning id::int`,
    [status, count, name],
  );
  return rows.map(({ id }) => id);
}

const statuses = async (): Promise<string[]> => {
  const rows = await fixture.rows<{ status: string }>("select status from queue_jobs order by id");
  return rows.map(({ status }) => status);
};

describe("changing jobs by id", () => {
  test("prints a result per job, and exits with 1 if any job could not be changed", async () => {
    const ids = [
      ...(await insert("queued")),
      ...(await insert("running")),
      ...(await insert("done")),
    ];
    const { code, output } = await run("cancel", ...ids.map(String), "999999");
    expect(code).toBe(1);
    expect(output.match(/cancelled|requested|ended  |missing/g)).toEqual([
      "cancelled",
      "requested",
      "ended  ",
      "missing",
    ]);
    expect(await statuses()).toEqual(["cancelled", "running", "done"]);
  });

  test("exits with 0 if all jobs were changed", async () => {
    const [failed] = await insert("failed");
    const { code, output } = await run("requeue", String(failed), "--json");
    expect({ code, ...JSON.parse(output) }).toEqual({
      code: 0,
      jobs: [{ id: failed, answer: "requeued" }],
    });
    await fixture.rows("update queue_jobs set available_at = now() + interval '1 hour'");
    expect((await run("run-now", String(failed))).code).toBe(0);
    expect(await fixture.rows("select from queue_jobs where available_at <= now()")).toHaveLength(
      1,
    );
  });
});

describe("changing jobs by filter", () => {
  test("cancel --status running finds a running job even if over 20,000 queued jobs precede it", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, priority, available_at)
       select 'default', 'report', '{}', 0, now() from generate_series(1, 20001)`,
    );
    await insert("running");
    const { code, output } = await run("cancel", "--status", "running", "--json");
    expect({ code, jobs: JSON.parse(output).jobs }).toMatchObject({
      code: 0,
      jobs: [{ answer: "requested" }],
    });
  });

  test("cancel --queue cancels all queued jobs, even those blocked by an ordering key, but not running jobs", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, ordering_key, blockers, status, lease_until)
       select 'payouts', 'payout', '{}', 'account ' || n % 20, (n > 20)::int, of, case when of = 'running' then now() + interval '1 minute' end
       from generate_series(1, 200) as n, lateral (select case when n <= 2 then 'running' else 'queued' end as of) as state`,
    );
    const listed = await run("jobs", "--queue", "payouts", "--status", "queued", "--limit", "1000");
    expect(listed.output.match(/^\d+ +blocked/gm)).toHaveLength(180);
    const { code, output } = await run("cancel", "--queue", "payouts", "--include-scheduled");
    expect({ code, output }).toEqual({
      code: 0,
      output:
        "198 cancelled\n\nRunning jobs not cancelled: 2. Repeat with --status running to cancel them.\n\ncounted before the change  jobs  names   cancel follow-ups\nSelected                    198  payout                  0\n",
    });
    const running = await run("cancel", "--queue", "payouts", "--status", "running", "--json");
    expect(JSON.parse(running.output)).toEqual({
      jobs: [
        { id: expect.any(Number), answer: "requested" },
        { id: expect.any(Number), answer: "requested" },
      ],
    });
  });

  test("changes all matching jobs and no others, even if they span several pages of results", async () => {
    await insert("failed", 1_001);
    await insert("failed", 1, "letter");
    const { code, output } = await run("requeue", "--name", "report");
    expect({ code, output }).toEqual({
      code: 0,
      output:
        "1,001 requeued\n\ncounted before the change   jobs  names\nSelected                   1,001  report\n",
    });
    expect(await fixture.rows("select name from queue_jobs where status = 'failed'")).toEqual([
      { name: "letter" },
    ]);
  });

  test.each([
    ["neither", []],
    ["both", ["1", "--name", "report"]],
  ])("requeue requires either ids or a filter, and fails if given %s", async (_, args) => {
    await insert("failed");
    const { code, errors } = await run("requeue", ...args);
    expect({ code, errors }).toEqual({
      code: 2,
      errors: expect.stringContaining("requeue requires either ids or a filter"),
    });
    expect(await statuses()).toEqual(["failed"]);
  });

  test("rejects --from-start with a filter, because matching child jobs would run twice", async () => {
    await insert("failed");
    const { code, errors } = await run("requeue", "--name", "report", "--from-start");
    expect({ code, errors }).toEqual({
      code: 2,
      errors: expect.stringContaining(
        "--from-start requires job ids and cannot be used with a filter",
      ),
    });
    expect(await statuses()).toEqual(["failed"]);
  });
});

describe("pausing queues and schedules", () => {
  test("pauses no queue if any of the names is invalid", async () => {
    expect((await run("pause-queue", "default", "")).code).toBe(2);
    expect(await fixture.rows("select queue from queue_controls")).toEqual([]);
  });

  test("pauses and resumes by name, and exits with 1 for an unknown name", async () => {
    await insert("queued");
    expect(await run("pause-queue", "default", "defualt")).toMatchObject({
      code: 1,
      output: expect.stringMatching(/^default: paused\ndefualt: paused, but no unfinished job/),
    });
    expect(await fixture.rows("select queue from queue_controls order by queue")).toEqual([
      { queue: "default" },
      { queue: "defualt" },
    ]);
    expect((await run("resume-queue", "default", "defualt")).code).toBe(0);
    expect(await fixture.rows("select from queue_controls")).toEqual([]);
    await fixture.rows("insert into queue_schedules (name, last_due_at) values ('nightly', now())");
    expect((await run("pause-schedule", "nightly")).output).toBe("nightly: paused\n");
    expect((await run("schedules")).output).toMatch(/nightly +paused since/);
    expect(await run("resume-schedule", "nightly", "daily")).toMatchObject({
      code: 1,
      output: expect.stringMatching(/^nightly: resumed\ndaily: schedule not found/),
    });
  });
});

test("schedules shows that an ended schedule is never due again", async () => {
  await fixture.rows(`insert into queue_schedules (name, last_due_at, cron, time_zone)
    values ('ended', now(), '@daily until 2020-01-01T00:00:00.000Z', 'UTC'), ('resumed', now(), '@daily', 'UTC')`);
  const { output } = await run("schedules");
  expect(output.match(/^\w+(?=.* never)/gm)).toEqual(["ended"]);
});

describe("a job with steps", () => {
  /** Inserts a parent job that waits for two children, and returns the ids, parent first. */
  const insertFamily = async (): Promise<number[]> => {
    const rows = await fixture.rows<{ id: number }>(
      `insert into queue_jobs (queue, name, payload, available_at)
       values ('default', 'onboard', '{}', 'infinity'), ('default', 'page', '{}', now()),
         ('default', 'page', '{}', now()) returning id::int`,
    );
    const [parent, ...children] = rows.map(({ id }) => id);
    await fixture.rows(
      `with step as (
         insert into queue_steps (job_id, kind, name, children)
         values ($1, 'jobs', 'pages', jsonb_build_object('name', 'page', 'count', 2, 'ids', array[$2::int, $3::int]::text))
         returning id
       ) update queue_jobs set parent_id = (select id from step) where name = 'page'`,
      [parent, ...children],
    );
    await fixture.rows(
      "insert into queue_steps (job_id, kind, name, position, ended_at, value) values ($1, 'step', 'customer', 1, now(), '\"marker\"')",
      [parent],
    );
    return rows.map(({ id }) => id);
  };

  test("the job command lists the steps, and shows their values only with --payload", async () => {
    const [parent, first, second] = await insertFamily();
    const { output } = await run("job", String(parent));
    expect(output).toContain(`Waiting for 2 of 2 jobs "page": ${first}, ${second}.`);
    expect(output).toMatch(/^customer +step +done /m);
    expect(output).toMatch(/^pages +jobs +waiting +since .* 2 "page", 2 unfinished: /m);
    expect(output).not.toMatch(/marker|^ +due /m);
    expect((await run("job", String(parent), "--payload")).output).toContain('"marker"');
    expect((await run("job", String(first))).output).toContain(`a step of job ${parent}, onboard`);
  });

  test("cancel does not cancel child jobs without --with-children", async () => {
    const [parent, first, second] = await insertFamily();
    const { code, output } = await run("cancel", String(parent));
    expect({ code, output }).toEqual({
      code: 0,
      output: expect.stringContaining(
        `Child jobs were not cancelled: ${first}, ${second}. Use --with-children to cancel them too.`,
      ),
    });
    expect(await statuses()).toEqual(["cancelled", "queued", "queued"]);
    expect((await run("cancel", String(parent), "--with-children")).code).toBe(0);
    expect(await statuses()).toEqual(["cancelled", "cancelled", "cancelled"]);
    expect((await run("cancel", String(parent))).code).toBe(1);
  });

  test("requeue --from-start discards the stored steps", async () => {
    const [parent] = await insertFamily();
    await run("cancel", String(parent), "--with-children");
    expect((await run("requeue", String(parent), "--from-start")).code).toBe(0);
    expect(await fixture.rows("select kind from queue_steps")).toEqual([{ kind: "start" }]);
  });
});

test("cancel --limit-key changes only the jobs of that key", async () => {
  await fixture.rows(`insert into queue_jobs (queue, name, payload, fair_key, line_checked_at)
    select 'default', 'report', '{}', key, now() from unnest(array['acme', 'bolt', null]) as key`);
  const withTag = await run("cancel", "--limit-key", "acme", "--tag", "tenant=acme");
  expect([withTag.code, await statuses()]).toEqual([2, ["queued", "queued", "queued"]]);
  expect((await run("cancel", "--limit-key", "acme")).code).toBe(0);
  expect(await statuses()).toEqual(["cancelled", "queued", "queued"]);
});
