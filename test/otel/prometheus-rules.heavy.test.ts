/** Evaluates examples/prometheus/alerts.yaml in the situations of test/admin/alarms. */
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { observeBacklogs, observeSchedules, openTelemetry } from "drizzle-queue/otel";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { admin, RUNNERS } from "../admin/alarms/scene.js";
import { readPage } from "../docs/pages.js";
import { type ExpectedProblem, SITUATIONS } from "../operator/diagnosis/situations.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import {
  checkAlerts,
  hasPromtool,
  type Labels,
  RULES,
  type Sample,
  type Series,
  startExporter,
} from "./prometheus.js";

/** The situations that no rule sees at once, and their rows in "Which alert sees which incident". */
const UNSEEN: Readonly<Record<string, string>> = {
  "no runner for a limited queue": "No worker for a queue that you left out of `JobsAreLate`",
  "a stored schedule that keeps failing": "A user schedule that keeps failing to enqueue",
  "a pause of a day": "A forgotten pause",
  "a key that a failed job blocks": "A failed job blocks its key",
  "a job that has killed five workers": "A job keeps killing its worker",
  "rate-limited functions that sleep, of which the last started 20 minutes ago":
    "No worker for a queue that you left out of `JobsAreLate`",
};
/** The rules have no counterpart of the route's options, or of its queue object. */
const DEFAULT_SITUATIONS = SITUATIONS.filter(({ options, queue }) => !options && !queue);

const JOB_NAME = "messaging_drizzle_queue_job_name";
const OUTCOME = "messaging_drizzle_queue_outcome";
const CONSUMED = "messaging_client_consumed_messages_total";
const STALENESS = "messaging_drizzle_queue_backlog_staleness";
/** The counter for each column of `queue_activity`. */
const COUNTERS = {
  done: { metric: CONSUMED, labels: { [OUTCOME]: "done" } },
  retried: { metric: CONSUMED, labels: { [OUTCOME]: "retry" } },
  failed: { metric: "messaging_drizzle_queue_failed_messages_total", labels: {} },
} as const;
const COLUMNS = ["done", "retried", "failed"] as const;
const REPLICAS = ["a", "b"];
/** How long the rules get to notice a situation. */
const NOTICE_MINUTES = 3;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Observes the database as the guide does. */
function observe(): void {
  const { db } = fixture;
  onTestFinished(observeBacklogs(() => admin.listBacklogs(db, { limit: 100_000 })));
  onTestFinished(
    observeSchedules(async () => [
      ...(await admin.listSchedules(db)),
      ...(await admin.listUserSchedules(db, { stuck: true })),
    ]),
  );
}

type Activity = { readonly name: string; readonly minutesAgo: number } & Readonly<
  Partial<Record<(typeof COLUMNS)[number], number>>
>;

const ACTIVITY_SQL = `
  select name, done::int, retried::int, failed::int,
    floor(extract(epoch from now() - begins_at) / 60)::int as "minutesAgo"
  from queue_activity where minutes = 1`;

/** The minutes of a series, as minutes ago. */
const listMinutes = (first: number): number[] =>
  Array.from({ length: first + NOTICE_MINUTES + 1 }, (_, index) => first - index);

/**
 * Builds what Prometheus has scraped from two replicas, which take turns to do the work. As in the
 * SDK, a counter has no series until it has counted something. The gauges are 0 until now.
 */
function buildSeries(activity: readonly Activity[], gauges: readonly Sample[]): Series[] {
  const minutes = listMinutes(Math.max(0, ...activity.map(({ minutesAgo }) => minutesAgo)) + 1);
  const names = [...new Set(activity.map(({ name }) => name))];
  return REPLICAS.flatMap((instance, turn) => [
    ...gauges.map(({ metric, labels, value }) => ({
      metric,
      labels: { ...labels, instance },
      values: minutes.map((ago) => (ago > 0 ? 0 : value)),
    })),
    ...names.flatMap((name) => {
      const rows = activity
        .filter((row) => row.name === name)
        .filter((_, index) => index % REPLICAS.length === turn);
      return COLUMNS.map((column) => ({
        metric: COUNTERS[column].metric,
        labels: { ...COUNTERS[column].labels, [JOB_NAME]: name, instance },
        values: minutes.map(
          (ago) =>
            rows.reduce((sum, row) => sum + (row.minutesAgo >= ago ? (row[column] ?? 0) : 0), 0) ||
            undefined,
        ),
      }));
    }),
  ]);
}

const failing = (name: string): Labels => ({ alertname: "AttemptsAreFailing", [JOB_NAME]: name });

function toAlert({ kind, queue = "", jobName = "" }: ExpectedProblem): Labels {
  if (kind === "late") return { alertname: "JobsAreLate", messaging_destination_name: queue };
  if (kind === "schedule") return { alertname: "SchedulesAreLate" };
  if (kind === "failing") return failing(jobName);
  throw new Error(`No rule reports "${kind}". List its situation in UNSEEN.`);
}

describe.skipIf(!hasPromtool).each(RUNNERS)("with a %s", (runner) => {
  for (const { title, problems, arrange } of DEFAULT_SITUATIONS) {
    const expected = title in UNSEEN ? [] : problems;
    test(`${expected.length > 0 ? "alerts once" : "stays quiet"}: ${title}`, async () => {
      await arrange(fixture, runner);
      const scrape = await startExporter();
      observe();
      const series = buildSeries(await fixture.rows<Activity>(ACTIVITY_SQL), await scrape());
      expect(checkAlerts(series, expected.map(toAlert))).toBe("ok");
    });
  }
});

describe.skipIf(!hasPromtool)("series that no database shows", () => {
  const observed: Sample = { metric: STALENESS, labels: {}, value: 0 };
  const repeat = <T>(count: number, value: T): T[] => Array.from({ length: count }, () => value);
  /** One replica, whose gauges are fresh. */
  const withFailedJobs = (values: Series["values"]): Series[] => [
    { ...observed, values: repeat(values.length, 0) },
    { metric: COUNTERS.failed.metric, labels: { [JOB_NAME]: "mail" }, values },
  ];

  test.each([STALENESS, "messaging_drizzle_queue_schedule_staleness"])(
    "alerts once if %s grows on both replicas",
    (metric) => {
      const stale = REPLICAS.map((instance) => ({
        metric,
        labels: { instance },
        values: [0, 60, 120, 180, 240],
      }));
      expect(
        checkAlerts(
          [{ ...observed, values: repeat(5, 0) }, ...stale],
          [{ alertname: "QueueIsNotObserved" }],
        ),
      ).toBe("ok");
    },
  );

  test("alerts if no process exports the gauges, but not while one restarts", () => {
    expect(
      checkAlerts(
        [{ ...observed, values: [0, ...repeat(3, undefined)] }],
        [{ alertname: "QueueIsNotObserved" }],
      ),
    ).toBe("ok");
    expect(checkAlerts([{ ...observed, values: [0, undefined, undefined, 0] }], [])).toBe("ok");
  });

  test.each([
    ["alerts if a limited queue has run nothing for an hour", 0],
    ["stays quiet while a limited queue works off an old backlog", 1],
  ])("%s", (_, jobsPerMinute) => {
    const labels = { messaging_destination_name: "imports" };
    const minutes = Array.from({ length: 80 }, (_, minute) => minute);
    const series = [
      { ...observed, values: repeat(80, 0) },
      {
        metric: "messaging_drizzle_queue_backlog_ready_age",
        labels,
        values: minutes.map((minute) => minute * 60),
      },
      {
        metric: CONSUMED,
        labels: { ...labels, [JOB_NAME]: "importRow", [OUTCOME]: "done" },
        values: minutes.map((minute) => 5 + minute * jobsPerMinute),
      },
    ];
    const alerts = jobsPerMinute > 0 ? [] : [{ alertname: "LimitedQueueHasStopped", ...labels }];
    expect(checkAlerts(series, alerts)).toBe("ok");
  });

  test("counts the first value of a series", () => {
    expect(
      checkAlerts(withFailedJobs([undefined, ...repeat(10, 200), ...repeat(4, 201)]), [
        failing("mail"),
      ]),
    ).toBe("ok");
  });

  test("counts across a restart that resets a counter", () => {
    expect(
      checkAlerts(withFailedJobs([...repeat(10, 2), ...repeat(4, 1)]), [failing("mail")]),
    ).toBe("ok");
  });

  test("does not count a job again after a failed scrape", () => {
    expect(checkAlerts(withFailedJobs(repeat(4, [1, 1, 1, 1, undefined]).flat()), [])).toBe("ok");
  });

  test("stays quiet after an outage of three minutes, although no job follows it", () => {
    const activity = [63, 62, 61, 60].map((minutesAgo) => ({
      name: "mail",
      minutesAgo,
      retried: 500,
      failed: 4,
    }));
    expect(checkAlerts(buildSeries(activity, [observed]), [])).toBe("ok");
  });

  test.each([
    ["alerts if a fan-out's 500 jobs fail within a minute", 500, 500, true],
    ["alerts if 20 jobs fail after 40 successes", 40, 20, true],
    ["stays quiet if a newsletter ends with 25 bad addresses", 975, 25, false],
  ])("%s", (_, done, failed, alerts) => {
    const activity = [
      { name: "mail", minutesAgo: 62, done },
      { name: "mail", minutesAgo: 60, failed },
    ];
    const expected = alerts ? [failing("mail")] : [];
    expect(checkAlerts(buildSeries(activity, [observed]), expected)).toBe("ok");
  });

  test("alerts before any job has failed if 200 jobs keep retrying", () => {
    const activity = [10, 9, 8, 5, 0].map((minutesAgo) => ({
      name: "mail",
      minutesAgo,
      retried: 200,
    }));
    expect(checkAlerts(buildSeries(activity, [observed]), [failing("mail")])).toBe("ok");
  });

  test("alerts on the third day if a daily job fails", () => {
    const activity = [2, 1, 0].map((days) => ({
      name: "mail",
      minutesAgo: days * 1_440,
      failed: 1,
    }));
    expect(checkAlerts(buildSeries(activity, [observed]), [failing("mail")])).toBe("ok");
  });
});

test("the manual lists the situations that the route sees and Prometheus does not", () => {
  const rows = readPage("docs/reference/problems.md").text.matchAll(
    /^\| ([^|]+) \| yes \| (?:an hour later )?\|/gm,
  );
  expect(new Set([...rows].map(([, incident]) => incident))).toEqual(
    new Set(Object.values(UNSEEN)),
  );
  expect(DEFAULT_SITUATIONS.map(({ title }) => title)).toEqual(
    expect.arrayContaining(Object.keys(UNSEEN)),
  );
});

test("the exporter has every metric and label that the rules use", async () => {
  const { db } = fixture;
  const scrape = await startExporter();
  observe();
  const mail = defineJob({ payload: z.boolean(), maxAttempts: 2, backoff: { seconds: 0 } });
  const queue = createQueue({ jobs: { mail }, instrumentation: openTelemetry() });
  for (const fails of [true, false]) await queue.enqueueNow(db, "mail", fails);
  await queue.enqueueNow(db, "mail", false, { delay: { days: 1 } });
  const drain = createDrain({
    queue,
    db,
    maxDuration: { minutes: 5 },
    handlers: {
      mail({ payload: fails }) {
        if (fails) throw new Error("no paper");
      },
    },
  });
  await expect.poll(async () => (await drain.now()).failed).toBe(1);

  const samples = await scrape();
  const exported = new Set(
    samples.flatMap(({ metric, labels }) => [metric, ...Object.keys(labels)]),
  );
  const rules = RULES.replaceAll(/(\w+)\((\w+)\|(\w+)\)(\w+)/g, "$1$2$4 $1$3$4");
  const used = new Set(rules.match(/messaging_\w+/g));
  expect(used).toContain("messaging_drizzle_queue_schedule_staleness");
  expect([...used].filter((name) => !exported.has(name))).toEqual([]);
  for (const { metric, labels } of Object.values(COUNTERS))
    expect(samples).toContainEqual({
      metric,
      labels: expect.objectContaining({ ...labels, [JOB_NAME]: "mail" }),
      value: 1,
    });
});
