/** Each cause reads the same in every view, and leads to exactly the jobs that it counts. */
import type { ProblemOptions } from "drizzle-queue/admin";
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import type { Cause } from "../../../src/admin/alarms/incident.js";
import { describeForTerminal } from "../../../src/admin/alarms/terminal-text.js";
import { findNotes } from "../../../src/operator/diagnosis/find-notes.js";
import { admin, SECRET } from "../../admin/alarms/scene.js";
import { runInProcess } from "../../cli/in-process.js";
import { browse, hiddenFields, resolveLink } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

type Columns = Readonly<Record<string, string>>;

const ago = (minutes: number): string => `now() - interval '${minutes} minutes 5 seconds'`;
const dueFor = (minutes: number): Columns => ({
  created_at: ago(minutes),
  available_at: ago(minutes),
});
function jobs(count: number, columns: Columns): string {
  const all = { queue: "'mails'", name: "'mail'", payload: "'{}'", ...columns };
  return `insert into queue_jobs (${Object.keys(all).join()}) select ${Object.values(all).join()} from generate_series(1, ${count})`;
}
/** The jobs that the incident must count and list. */
const counted = (count: number, columns: Columns): string =>
  jobs(count, { ...columns, payload: `'"counted"'` });

const leased = (startedMinutes: number, leaseUntil: string): Columns => ({
  ...dueFor(startedMinutes),
  status: "'running'",
  attempts: "1",
  lease_version: "1",
  locked_by: "'w'",
  started_at: ago(startedMinutes),
  lease_until: leaseUntil,
});
const LATER = "now() + interval '1 hour'";
const ERROR = { attempts: "1", last_error: `'Error: ${SECRET}'` };
const FAILED = { ...ERROR, status: "'failed'", outcome: "'failed'", finished_at: "now()" };
const RETRYING = { ...ERROR, waits_for: "'retry'", available_at: LATER, started_at: ago(1) };
const SNOOZED = {
  created_at: ago(180),
  first_due_at: ago(180),
  started_at: ago(1),
  waits_for: "'snooze'",
  available_at: LATER,
  released_at: LATER,
  lease_version: "1",
};
const UNREADABLE = {
  last_error: "'STORED_PAYLOAD_INVALID: no'",
  available_at: "now()",
  error_history:
    "jsonb_build_array(jsonb_build_object('at', now(), 'dueAt', extract(epoch from now()), 'triedBy', array['w']))",
};
const behind = (key: string): Columns => ({
  ...dueFor(5),
  ordering_key: `'${key}'`,
  blockers: "1",
});
const ofKey = (key: string, minutes: number): Columns => ({
  ...dueFor(minutes),
  fair_key: `'${key}'`,
  line_checked_at: "now()",
});

const WORKER = `insert into queue_workers (id, queues, names, poll_interval_ms) values ('w', '{mails,video}', '{mail,sync}', 1000)`;
const PER_KEY = "insert into queue_limits (queue, max_per_key) values ('mails', 2)";
const pause = (queue: string, minutes = 2): string =>
  `insert into queue_controls (queue, paused_at) values ('${queue}', ${ago(minutes)})`;
const throttle = (key: string, minutes: number): string =>
  `insert into queue_limits (queue, of_queue, limit_key, held_until)
   values (gen_random_uuid(), 'mails', '${key}', now() + interval '${minutes} minutes')`;
const ONLY_ERRORS = `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select 1, date_trunc('minute', now()) - age * interval '1 minute', 'mails', 'mail', 0, 0, 10, '{}', '{}' from generate_series(1, 5) as age`;

interface Case {
  readonly says: string;
  readonly rows: readonly string[];
  /** The level and check in `doctor`. */
  readonly rating?: string;
  /** The kind of the route's problem. */
  readonly kind?: string;
  /** A button, and the command that does the same. Either ends the incident. */
  readonly fix?: readonly [action: string, command: string];
}

/** Each case has neighbours that its links must omit. `hidden` is in `one-verdict.test.ts`. */
const CASES: Readonly<Record<Exclude<Cause, "hidden">, readonly [Case, ...Case[]]>> = {
  unserved: [
    {
      says: "No workers are running. 5 jobs are waiting, the oldest for 20 min.",
      rating: "error workers",
      kind: "late",
      rows: [
        counted(3, dueFor(20)),
        counted(2, { ...dueFor(3), queue: "'video'" }),
        jobs(1, { available_at: LATER }),
      ],
    },
    {
      says: "No workers are running. 6 jobs are waiting",
      rating: "error workers",
      rows: [
        counted(3, dueFor(5)),
        counted(2, { ...dueFor(3), queue: "'video'" }),
        counted(1, leased(4, ago(3))),
        pause("idle"),
        jobs(4, { queue: "'idle'" }),
      ],
    },
    {
      says: "No worker serves -old in mails. 2 jobs are waiting",
      rating: "error workers",
      rows: [WORKER, counted(2, { ...dueFor(3), name: "'-old'" }), jobs(3, dueFor(3))],
    },
  ],
  paused: [
    {
      says: "Queue mails was paused 24 h ago. 3 jobs are waiting",
      rating: "hint paused_queues",
      kind: "paused",
      fix: ["resume-queue", "resume-queue mails"],
      rows: [WORKER, pause("mails", 1_440), counted(3, dueFor(3)), jobs(1, { queue: "'video'" })],
    },
  ],
  held: [
    {
      says: "Queue mails is throttled until",
      rating: "hint holds",
      fix: ["clear-throttle", "clear-throttle mails"],
      rows: [
        WORKER,
        throttle("", 30),
        counted(3, dueFor(12)),
        counted(2, { name: "'sync'" }),
        jobs(1, { available_at: LATER }),
      ],
    },
    {
      says: "Limit key umbrella in mails is throttled until",
      rating: "hint backlog",
      fix: ["clear-throttle", "clear-throttle mails --limit-key umbrella"],
      rows: [
        WORKER,
        PER_KEY,
        throttle("acme", 5),
        throttle("umbrella", 30),
        counted(4, ofKey("umbrella", 12)),
        jobs(9, ofKey("initech", 1)),
      ],
    },
  ],
  limited: [
    {
      says: "mail in mails is behind, and at its limit: 1 at once. 3 jobs are waiting",
      rating: "hint backlog",
      rows: [
        WORKER,
        jobs(1, leased(1, LATER)),
        counted(3, dueFor(12)),
        "insert into queue_limits (queue, max_running, running) select 'mails', 1, jsonb_agg(id) from queue_jobs where status = 'running'",
      ],
    },
    {
      says: "the limit of key initech: 1 at once. 3 jobs are waiting, the oldest for 12 min.",
      rating: "hint backlog",
      rows: [
        WORKER,
        jobs(1, { ...ofKey("initech", 1), ...leased(1, LATER) }),
        counted(3, ofKey("initech", 12)),
        jobs(4, ofKey("acme", 14)),
        throttle("acme", 30),
        "insert into queue_limits (queue, max_per_key, running) select 'mails', 1, jsonb_agg(id) from queue_jobs where status = 'running'",
      ],
    },
  ],
  due: [
    {
      says: "Queue mails is behind. 5 jobs are waiting, the oldest for 20 min.",
      rating: "hint backlog",
      kind: "late",
      rows: [
        WORKER,
        counted(3, dueFor(20)),
        counted(2, { ...dueFor(12), name: "'sync'" }),
        jobs(1, leased(1, LATER)),
        jobs(1, { queue: "'video'" }),
      ],
    },
    {
      says: "mail in mails is behind. 3 jobs are waiting",
      rating: "hint backlog",
      rows: [
        WORKER,
        PER_KEY,
        throttle("acme", 5),
        counted(3, ofKey("umbrella", 12)),
        jobs(2, { name: "'sync'" }),
      ],
    },
  ],
  lost: [
    {
      says: "2 jobs mail in mails lost their worker 3 min ago.",
      rating: "warning lost_jobs",
      rows: [WORKER, counted(2, leased(4, ago(3))), jobs(1, leased(1, LATER)), jobs(1, {})],
    },
  ],
  unreadable: [
    {
      says: "No worker can read the payload of 2 jobs mail in mails.",
      rating: "warning payloads",
      rows: [WORKER, counted(2, UNREADABLE), jobs(1, {})],
    },
  ],
  blocked: [
    {
      says: `which errored (Error: ${SECRET}) and is due in 60 min. 3 jobs are waiting.`,
      fix: ["run-now", "run-now 1"],
      rows: [
        WORKER,
        jobs(1, { ...RETRYING, ordering_key: "'ada'" }),
        counted(3, behind("ada")),
        jobs(1, { ordering_key: "'bob'" }),
        jobs(2, behind("bob")),
      ],
    },
  ],
  key_held: [
    {
      says: `has failed (Error: ${SECRET}) and blocks key ada in mails. 5 jobs are waiting.`,
      rating: "warning held_keys",
      kind: "blocked",
      fix: ["skip", "skip 1"],
      rows: [
        WORKER,
        jobs(1, { ...FAILED, ordering_key: "'ada'", holds_key: "true" }),
        counted(5, behind("ada")),
        jobs(2, behind("bob")),
        jobs(2, { ...behind("ada"), queue: "'video'" }),
      ],
    },
  ],
  late: [
    {
      says: "A mail job in queue mails has waited 20 min for a worker.",
      rating: "hint problems",
      kind: "late",
      // No worker has delivered its message, so the job is not counted as due.
      rows: [
        WORKER,
        jobs(1, { ...dueFor(60), available_at: LATER, waits_for: "'message'", lease_version: "1" }),
        `insert into queue_steps (job_id, job_created_at, name, kind, message, key, started_at, due_at)
         select id, created_at, 'wait', 'message', 'approved', 'a', created_at, available_at from queue_jobs`,
        `insert into queue_messages (name, key, value, sent_at) values ('approved', 'a', '{}', ${ago(20)})`,
      ],
    },
  ],
  hung: [
    {
      says: "has waited 20 min for a worker. 3 jobs are waiting",
      rating: "hint backlog",
      kind: "late",
      rows: [WORKER, jobs(1, leased(60, LATER)), counted(3, dueFor(20))],
    },
  ],
  cut_off: [
    {
      says: "A mail job in queue mails has waited 20 min for a worker.",
      rating: "hint problems",
      kind: "late",
      rows: [
        WORKER,
        jobs(1, { ...dueFor(20), cut_off_at: ago(20), started_at: "now()", released_at: "now()" }),
      ],
    },
  ],
  unfinished: [
    {
      says: "is still unfinished after 3 h.",
      kind: "late",
      rows: [WORKER, jobs(1, leased(180, LATER)), jobs(1, {})],
    },
    {
      says: "has snoozed, and is still unfinished after 3 h.",
      kind: "late",
      rows: [WORKER, jobs(1, SNOOZED), jobs(1, {})],
    },
    {
      says: "in queue mails is still unfinished after 3 h.",
      kind: "late",
      fix: ["resume-queue", "resume-queue mails"],
      rows: [WORKER, pause("mails"), jobs(1, SNOOZED)],
    },
  ],
  failing: [
    {
      says: `The last 50 attempts of mail in queue mails have all failed (latest error: Error: ${SECRET}).`,
      rating: "warning failures",
      kind: "failing",
      rows: [
        WORKER,
        ONLY_ERRORS,
        counted(2, RETRYING),
        counted(6, FAILED),
        jobs(1, {}),
        jobs(1, { ...RETRYING, name: "'sync'" }),
        jobs(1, { ...FAILED, queue: "'video'" }),
        jobs(1, { ...FAILED, finished_at: ago(30) }),
      ],
    },
    {
      says: "(latest error: Error: 500).",
      rating: "warning failures",
      kind: "failing",
      rows: [
        WORKER,
        ONLY_ERRORS,
        counted(4, { ...RETRYING, started_at: ago(4) }),
        counted(1, { ...FAILED, started_at: ago(3) }),
        counted(1, { ...RETRYING, last_error: "'Error: 500'" }),
      ],
    },
    {
      says: "(latest error: Error: 400).",
      rating: "warning failures",
      kind: "failing",
      rows: [
        WORKER,
        ONLY_ERRORS,
        counted(4, RETRYING),
        counted(1, { ...FAILED, started_at: "now()", last_error: "'Error: 400'" }),
      ],
    },
    {
      says: `have all failed (latest error: Error: ${SECRET}).`,
      rating: "warning failures",
      kind: "failing",
      rows: [WORKER, ONLY_ERRORS, counted(3, FAILED)],
    },
  ],
  crashing: [
    {
      says: "Workers keep dying while they run mail in queue mails. 1 job is waiting.",
      rating: "warning lost_jobs",
      kind: "failing",
      rows: [
        WORKER,
        counted(1, {
          ...leased(4, ago(3)),
          expired_leases: "5",
          last_error: "'LEASE_EXPIRED: lost'",
          error_history: `(select jsonb_agg(jsonb_build_object('at', ${ago(4)})) from generate_series(1, 5))`,
        }),
      ],
    },
  ],
  schedule_failed: [
    {
      says: "the latest of schedule nightly, has failed.",
      rating: "hint problems",
      kind: "failing",
      rows: [
        WORKER,
        jobs(1, FAILED),
        `insert into queue_schedules (name, last_due_at, next_due_at, last_job_id) values ('nightly', ${ago(900)}, ${LATER}, 1)`,
      ],
    },
  ],
  schedule_overdue: [
    {
      says: "Schedule nightly was due 20 min ago, but no job was enqueued.",
      rating: "warning schedules",
      kind: "schedule",
      fix: ["pause-schedule", "pause-schedule nightly"],
      rows: [
        `insert into queue_schedules (name, last_due_at, next_due_at) values ('nightly', ${ago(900)}, ${ago(20)})`,
      ],
    },
  ],
  user_schedule: [
    {
      says: "A user schedule of mail was due 20 min ago",
      rating: "warning schedules",
      kind: "schedule",
      rows: [
        `insert into queue_user_schedules (name, key, cron, time_zone, payload, settings, last_due_at, next_due_at)
         values ('mail', '${SECRET}', '0 0 29 2 *', 'UTC', '{}', '{}', ${ago(21)}, ${ago(20)})`,
      ],
    },
  ],
};

/** The causes that a job's explanation has too. */
const REASONS = /^(unserved|paused|held|limited|due|lost|unreadable|blocked|key_held)$/;
const OF_ONE_JOB = /^(blocked|key_held|late|cut_off|unfinished|crashing|schedule_failed)$/;
const problems = { finishWithinByQueue: { mails: { hours: 2 } } };

const arrange = (rows: readonly string[]) =>
  fixture.rows(["truncate queue_jobs restart identity cascade", ...rows].join(";"));
const sorted = (ids: readonly unknown[]): number[] => ids.map(Number).toSorted((a, b) => a - b);
const listCounted = async (): Promise<number[]> =>
  sorted(
    (await fixture.rows(`select id from queue_jobs where payload = '"counted"'`)).map(
      ({ id }) => id,
    ),
  );
const run = async (...args: string[]) =>
  JSON.parse((await runInProcess([...args, "--json"], fixture.url)).output);

/** The markup of the overview's incident that says this. */
async function findOnOverview(says: string, options: ProblemOptions = problems) {
  const { body } = await browse(fixture, { problems: options }).get();
  const items = body.match(/<li( class="bad")?><div><p>.*?<\/li>/gs) ?? [];
  return items.find((item) => item.replaceAll(/<[^>]*>/g, "").includes(says));
}

type Printed = Record<"fact" | "remedy" | "level" | "check", string> & { isProblem: boolean };
const findPrinted = (all: readonly Printed[], says: string): Printed | undefined =>
  all.find(({ fact }) => fact.replaceAll('"', "").includes(says));

/** Follows every link of an incident, and returns the ids on those that list its jobs. */
async function followLinks(item: string): Promise<number[]> {
  const listed: unknown[] = [];
  for (const [, href = "", text = ""] of item.matchAll(/href="([^"]*)">View (.*?)</g)) {
    const { status, body } = await browse(fixture).get(resolveLink("", href));
    expect(status).toBe(200);
    if (!/^(\d.*)?jobs?\b/.test(text)) continue;
    const ids = [...body.matchAll(/<tr id="job-(\d+)"/g)].map(([, id]) => id);
    // Each of several links has a count of its own.
    expect(text).toMatch(new RegExp(`^(jobs|${ids.length} )`));
    listed.push(...ids);
  }
  return sorted(listed);
}

/** Runs the commands of a remedy that list jobs, and returns their ids. */
async function runListCommands(remedy: string): Promise<number[]> {
  const listed: { id: number }[] = [];
  for (const [, command = ""] of remedy.matchAll(/list the .*?: drizzle-queue (jobs [^;]*)/g))
    listed.push(...(await run(...command.replaceAll(/ --url \S+|'/g, "").split(" "))).jobs);
  return sorted(listed.map(({ id }) => id));
}

const ALL = Object.entries(CASES).flatMap(([cause, cases]) =>
  cases.map((each) => ({ cause, ...each })),
);

describe("on the overview, an incident links to its jobs, and is an alarm if the route has it", () => {
  test.each(ALL)("$cause: $says", async ({ cause, says, rows, kind }) => {
    await arrange(rows);
    const item = (await findOnOverview(says)) ?? "";
    expect(item).toMatch(/<small>.*(<a |<button)/s);
    expect(item).not.toMatch(/drizzle-queue| --\w|docs\/|set-limit|use clear-throttle/);
    expect(await followLinks(item)).toEqual(await listCounted());
    // An incident that is about one job has it as the first row.
    const single = new Set([...item.matchAll(/href="[^"]*\/jobs\/(\d+)"/g)].map(([, id]) => id));
    expect([...single]).toEqual(OF_ONE_JOB.test(cause) ? ["1"] : []);
    const reported = await admin.listProblems(fixture.db, problems);
    expect(reported.map((problem) => problem.kind)).toEqual(kind ? [kind] : []);
    expect(JSON.stringify(reported)).not.toMatch(/s3cret|ada|umbrella/);
    expect(item.startsWith('<li class="bad"')).toBe(kind !== undefined);
  });
});

describe("in status and doctor, an incident has the commands that list its jobs and end it", () => {
  // The commands have no options for alarms.
  test.each(ALL.filter(({ cause }) => cause !== "unfinished"))("$cause: $says", async (each) => {
    const { says, rows, rating, kind, fix } = each;
    await arrange(rows);
    const printed = findPrinted((await run("status")).incidents, says);
    const remedy = String(printed?.remedy);
    expect(printed?.isProblem).toBe(kind !== undefined);
    const finding = findPrinted((await run("doctor")).findings, says);
    expect(finding && `${finding.level} ${finding.check}`).toBe(rating);
    expect((finding ?? printed)?.remedy).toBe(remedy);
    expect(remedy.replace(/ --url \S+/g, "")).toContain(`drizzle-queue ${fix?.[1] ?? ""}`);
    expect(await runListCommands(remedy)).toEqual(await listCounted());
  });
});

describe("an incident has the cause that explains its oldest job", () => {
  test.each(ALL.filter(({ cause }) => REASONS.test(cause)))("$cause: $says", async (each) => {
    await arrange(each.rows);
    const [oldest = 0] = await listCounted();
    const reasons = await admin.explainJob(fixture.db, oldest);
    expect(reasons?.[0]?.reason).toBe(each.cause);
  });
});

describe("an incident ends with its button", () => {
  test.each(ALL.filter(({ fix }) => fix))("$cause: $says", async ({ says, rows, fix }) => {
    await arrange(rows);
    const action = String(fix?.[0]);
    const body = (await findOnOverview(says)) ?? "";
    const fields = hiddenFields({ body } as never, `value="${action}"`);
    expect(fields).toHaveProperty("seen");
    await browse(fixture).post("", { ...fields, action });
    expect(await findOnOverview(says)).toBeUndefined();
  });
});

test("that no worker runs comes first, before older problems", async () => {
  await arrange([...["a", "b", "c"].map((queue) => pause(queue, 1_440)), jobs(1, dueFor(2))]);
  expect(await findOnOverview("")).toContain("No workers are running");
  expect((await run("status")).incidents.map(({ isProblem }: Printed) => isProblem)).toEqual([
    false,
    true,
    true,
    true,
  ]);
});

test("a killed worker's last run is not taken for a drain's", async () => {
  const done = { status: "'done'", outcome: "'done'", started_at: ago(1), finished_at: ago(1) };
  await arrange([jobs(1, dueFor(1)), jobs(1, done)]);
  const explain = async () => (await admin.explainJob(fixture.db, 1))?.[0]?.text;
  expect(await explain()).toContain("such a job has just run");
  await fixture.rows(`${WORKER}; update queue_workers set seen_at = ${ago(1)}`);
  expect(await explain()).toContain("No running worker serves");
});

test("the backlog of a queue that was just resumed is not blamed on its workers", async () => {
  await arrange([WORKER, pause("mails", 30), jobs(3, dueFor(30))]);
  await admin.resumeQueue(fixture.db, "mails");
  expect(await findOnOverview("is behind")).toMatch(/<small>After a pause.* If it does not shrink/);
});

test("a retry that blocks a key and is about to start has no delay to skip", async () => {
  await arrange(CASES.blocked[0].rows);
  const blockedKeys = await admin.listBlockedKeys(fixture.db);
  const now = new Date(Number(blockedKeys[0]?.head.availableAt) - 300);
  const reading = { now, blockedKeys, counts: [], unserved: [], pausedQueues: [], pausedJobs: [] };
  const [note] = findNotes(reading as never).map((each) => describeForTerminal(each, now));
  expect(note?.fact).toContain("and is due now.");
  expect(note?.remedy).toMatch(/^They will continue when it finishes\. To list/);
});

test("doctor reports a throttle once, with a command that clears it", async () => {
  const throttles = [throttle("acme", 5), throttle("umbrella", 30)];
  await arrange([WORKER, PER_KEY, ...throttles, jobs(4, ofKey("umbrella", 12))]);
  const { findings } = await run("doctor");
  expect(findings.filter(({ fact }: Printed) => fact.includes("umbrella"))).toHaveLength(1);
  expect(findPrinted(findings, "Throttled:")?.remedy).toMatch(
    /clear-throttle --url \S+ mails --limit-key acme$/,
  );
});

test("schedules marks one that is overdue", async () => {
  await arrange(CASES.schedule_overdue[0].rows);
  expect((await runInProcess(["schedules"], fixture.url)).output).toContain("overdue: ");
});

test("a throttled key does not hide that the other keys are behind too", async () => {
  await arrange([
    WORKER,
    PER_KEY,
    throttle("acme", 30),
    jobs(2, ofKey("acme", 14)),
    jobs(9, ofKey("initech", 12)),
  ]);
  expect(await findOnOverview("Limit key acme")).toContain(" 2 jobs are waiting");
  const others = await findOnOverview("is behind");
  expect(others).toMatch(/add workers.*phase=due.*View queued jobs/);
  expect(others).not.toContain("are waiting");
  await fixture.rows("update queue_jobs set available_at = now() where fair_key = 'initech'");
  expect(await findOnOverview("is behind")).toBeUndefined();
});

test.each<ProblemOptions>([
  { lateAfter: { minutes: 2 } },
  { lateAfterByQueue: { mails: { minutes: 2 } } },
])("an alarm that comes sooner than a note has its cause and its jobs: %j", async (options) => {
  await arrange([WORKER, jobs(3, dueFor(4))]);
  expect(await findOnOverview("is behind")).toBeUndefined();
  expect(await findOnOverview("is behind. 3 jobs are waiting", options)).toMatch(
    /^<li class="bad"/,
  );
});

test.each(["status", "doctor"])("%s prints each command on one line", async (command) => {
  const queue = "a queue with a long name ".repeat(4).trim();
  await arrange([pause(queue), jobs(1, { queue: `'${queue}'` })]);
  const output = (await runInProcess([command], fixture.url)).output.replaceAll(/ --url \S+/g, "");
  expect(output).toContain(`drizzle-queue resume-queue '${queue}';`);
  expect(output).toContain(`drizzle-queue jobs --status queued --phase due --queue '${queue}'\n`);
});

test("a queue that is behind has its exact total, even if its names were not all counted", async () => {
  await arrange([WORKER, jobs(1, { ...dueFor(13), name: "'old'" }), jobs(31_000, dueFor(12))]);
  expect(await findOnOverview("Queue mails is behind. 31,001 jobs are waiting")).toBeDefined();
});

test("doctor, status and the overview count a large backlog alike", async () => {
  await arrange([WORKER, jobs(31_000, dueFor(12)), jobs(7, { available_at: LATER })]);
  const says = "is behind. 31,000 jobs are waiting";
  const { findings } = await run("doctor");
  expect(findPrinted(findings, says)).toBeDefined();
  // Only the incident knows whether more workers would help.
  expect(findPrinted(findings, "large backlog: 31,007 queued jobs")?.remedy).toMatch(/^To keep it/);
  expect(findPrinted((await run("status")).incidents, says)).toBeDefined();
  expect(await findOnOverview(says)).toBeDefined();
  const { output } = await runInProcess(["status"], fixture.url);
  expect(output).toMatch(/^mails +mail .* 12 min +7 /m);
});

test.each([
  ["paused", pause("mails")],
  ["throttled", throttle("", 30)],
])("beyond twelve queues, the overview still lists one that is %s", async (badge, stop) => {
  const busy = Array.from({ length: 13 }, (_, nth) => jobs(1, { queue: `'busy${nth}'` }));
  await arrange([...busy, stop.replace("'mails'", "'undefined_queue'")]);
  expect((await browse(fixture).get()).text).toContain(` undefined_queue ${badge} `);
});
