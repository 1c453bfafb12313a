/**
 * The situations in which an operator must be alerted, and those in which nobody may be. An
 * unreachable or locked database has no rows to arrange, so it is in `route.isolated.test.ts`.
 */
import type { Problem, ProblemOptions } from "drizzle-queue/admin";
import {
  admin,
  createScene,
  queue,
  type Runner,
  type Scene,
  SECRET,
  unlimitedQueue,
} from "../../admin/alarms/scene.js";
import type { Fixture } from "../../support/fixture.js";

export type ExpectedProblem = Omit<Problem, "text">;

/** How the route is set up, and what its first problem must say. */
interface Route {
  readonly options?: ProblemOptions;
  /** The queue object of the route's admin. @default the app's */
  readonly queue?: typeof queue;
  readonly says?: RegExp;
}

export interface Situation extends Route {
  readonly title: string;
  /** What `listProblems` returns. Empty if it must stay quiet. */
  readonly problems: readonly ExpectedProblem[];
  /** Expects empty tables, and leaves no runner behind. */
  arrange(fixture: Fixture, runner: Runner): Promise<void>;
}

const situation = (
  title: string,
  problems: readonly ExpectedProblem[],
  play: (scene: Scene) => Promise<void>,
  route: Route = {},
): Situation => ({
  ...route,
  title,
  problems,
  async arrange(fixture, runner) {
    const scene = createScene(fixture, runner);
    await play(scene);
    await scene.finish();
  },
});

const late = (jobName: string, queue = "default"): ExpectedProblem[] => [
  { kind: "late", queue, jobName },
];
const failing = (jobName: string): ExpectedProblem[] => [
  { kind: "failing", queue: "default", jobName },
];
const STORED_SCHEDULE: ExpectedProblem[] = [{ kind: "schedule", jobName: "mail" }];

const GOOD = { does: "succeed", secret: SECRET } as const;
/** Half an hour from now, so that no occurrence falls into the test. */
const hourlyCron = (): string => `${(new Date().getUTCMinutes() + 30) % 60} * * * *`;
const hourlySchedule = () =>
  ({ hourly: { job: "mail", cron: hourlyCron(), payload: GOOD } }) as const;
const storeSchedule = ({ fixture }: Scene) =>
  fixture.db.transaction((tx) =>
    queue.schedule(tx, "mail", GOOD, { key: SECRET, cron: hourlyCron() }),
  );

/** Calls the runner `count` times, `minutes` apart, each time after `before`. */
async function runEvery(
  scene: Scene,
  minutes: number,
  count: number,
  before?: () => Promise<void>,
): Promise<void> {
  for (let index = 0; index < count; index += 1) {
    if (index > 0) await scene.pass(minutes);
    await before?.();
    await scene.run();
  }
}

const MUST_ALERT: readonly Situation[] = [
  situation("no runner, with due jobs", late("mail"), async (scene) => {
    await scene.enqueue("mail", "succeed");
    await scene.run();
    await scene.enqueue("mail", "succeed", { count: 3 });
    await scene.pass(20);
  }),
  situation("no runner, with only an expired lease", late("mail"), async (scene) => {
    await scene.enqueue("mail", "hang");
    await scene.runAndDie();
    await scene.pass(20);
  }),
  situation("no runner, with only an undelivered message", late("mail"), async (scene) => {
    await scene.enqueue("mail", "wait");
    await scene.run();
    await scene.pass(60);
    await scene.fixture.db.transaction((tx) => queue.send(tx, "approved", SECRET, SECRET));
    await scene.pass(20);
  }),
  situation("no runner for a limited queue", late("importRow", "imports"), async (scene) => {
    await scene.enqueue("importRow", "succeed", { count: 5 });
    await scene.run({ leaves: 3 });
    await scene.pass(20);
  }),
  situation("an unserved queue", late("render", "video"), async (scene) => {
    await scene.enqueue("render", "succeed");
    await scene.pass(20);
    await scene.enqueue("mail", "succeed");
    await scene.run({ queues: ["default"], leaves: 1 });
  }),
  situation("an unserved name", late("sync"), async (scene) => {
    await scene.enqueue("sync", "succeed");
    await scene.pass(20);
    await scene.enqueue("mail", "succeed");
    await scene.run({ only: ["mail"], leaves: 1 });
  }),
  situation("a pause of a day", [{ kind: "paused", queue: "video" }], async (scene) => {
    await admin.pauseQueue(scene.fixture.db, "video");
    await scene.enqueue("render", "succeed");
    await scene.pass(24 * 60);
    await scene.enqueue("mail", "succeed");
    await scene.run({ leaves: 1 });
  }),
  situation(
    "a key that a failed job blocks",
    [{ kind: "blocked", queue: "default", jobName: "book" }],
    async (scene) => {
      await scene.enqueue("book", "throw", { maxAttempts: 1 });
      await scene.enqueue("book", "succeed", { count: 2 });
      await scene.run();
      await scene.pass(20);
    },
  ),
  situation(
    "a stopped schedule in code",
    [{ kind: "schedule", schedule: "hourly" }],
    async (scene) => {
      await scene.run({ schedules: hourlySchedule(), until: "select from queue_schedules" });
      await scene.pass(60);
    },
    { says: /drizzle-queue remove-schedule hourly;/ },
  ),
  situation("a stopped stored schedule", STORED_SCHEDULE, async (scene) => {
    await storeSchedule(scene);
    await scene.pass(60);
    await scene.run({ userSchedules: false });
  }),
  situation("a stored schedule that keeps failing", STORED_SCHEDULE, async (scene) => {
    await storeSchedule(scene);
    await scene.fixture.rows("update queue_user_schedules set payload = payload - 'does'");
    await scene.pass(60);
    await scene.run({
      userSchedules: true,
      until: "select from queue_user_schedules where last_error is not null",
    });
  }),
  ...[1, 3, 10].flatMap((maxAttempts) => [
    situation(
      `every attempt of a name fails, with maxAttempts ${maxAttempts}`,
      failing("mail"),
      async (scene) => {
        await scene.enqueue("mail", "succeed");
        await scene.run();
        await scene.pass(2);
        await runEvery(scene, 2, 5, async () => {
          await scene.enqueue("mail", "throw", { count: 2, maxAttempts });
          await scene.enqueue("sync", "succeed");
        });
      },
    ),
    situation(
      `every attempt of an hourly name fails, with maxAttempts ${maxAttempts}`,
      failing("report"),
      async (scene) => {
        await runEvery(scene, 60, 3, () => scene.enqueue("report", "throw", { maxAttempts }));
        await scene.pass(30);
      },
    ),
  ]),
];

const MUST_STAY_QUIET: readonly Situation[] = [
  situation("an empty app", [], (scene) => scene.run()),
  situation("delays, sleeps, waits and snoozes", [], async (scene) => {
    await scene.enqueue("mail", "succeed", { delay: { hours: 2 } });
    for (const does of ["sleep", "wait", "snooze"] as const) await scene.enqueue("mail", does);
    await scene.enqueue("book", "snooze");
    await scene.enqueue("book", "succeed");
    await scene.run();
    await scene.pass(60);
  }),
  situation("an import that works at its rate limit", [], async (scene) => {
    await scene.enqueue("importRow", "succeed", { count: 8 });
    await scene.run({ leaves: 6 });
    await scene.pass(30);
    await scene.run({ leaves: 4 });
    await scene.pass(4);
  }),
  situation("an import that is throttled", [], async (scene) => {
    await scene.enqueue("importRow", "throttle");
    await scene.run();
    await scene.enqueue("importRow", "succeed", { count: 5 });
    await scene.pass(60);
  }),
  situation("a throttled queue without limits", [], async (scene) => {
    await scene.enqueue("callApi", "throttle");
    await scene.run();
    await scene.enqueue("callApi", "succeed", { count: 5 });
    await scene.pass(60);
  }),
  situation("a pause of an hour", [], async (scene) => {
    await admin.pauseQueue(scene.fixture.db, "video");
    await scene.enqueue("render", "succeed");
    await scene.pass(60);
  }),
  situation("a deploy", [], async (scene) => {
    // The calls of a drain outlive a deploy, so only a worker's job is interrupted.
    const isWorker = scene.runner === "worker";
    await scene.enqueue("mail", isWorker ? "hang" : "succeed");
    await scene.pass(14);
    await (isWorker ? scene.runAndInterrupt() : scene.run());
    await scene.enqueue("sync", "succeed");
    await scene.pass(3);
  }),
  situation("a call every five minutes, of which one is missed", [], async (scene) => {
    await storeSchedule(scene);
    await scene.run({
      schedules: hourlySchedule(),
      userSchedules: true,
      until: "select from queue_schedules",
    });
    await scene.enqueue("mail", "succeed");
    await scene.pass(10);
    await scene.fixture.pool.query(
      ["queue_schedules", "queue_user_schedules"]
        .map((table) => `update ${table} set next_due_at = now() - interval '10 minutes'`)
        .join(";"),
    );
  }),
  situation("a long function that is interrupted between calls", [], async (scene) => {
    await scene.enqueue("mail", "hang");
    await scene.pass(60);
    await scene.runAndInterrupt();
    await scene.pass(5);
  }),
  situation("one bad job alone", [], async (scene) => {
    await scene.enqueue("sync", "throw");
    await runEvery(scene, 2, 5);
  }),
  situation("one bad job among many", [], async (scene) => {
    await scene.enqueue("stubborn", "throw");
    await runEvery(scene, 2, 5, () => scene.enqueue("stubborn", "succeed", { count: 2 }));
  }),
  situation("one bad job with 25 attempts", [], async (scene) => {
    await scene.enqueue("stubborn", "throw");
    await runEvery(scene, 2, 5);
  }),
  situation("one bad job that an operator cancels after 16 attempts", [], async (scene) => {
    const { db } = scene.fixture;
    await scene.enqueue("sync", "throw", { maxAttempts: 25 });
    await runEvery(scene, 2, 8);
    await admin.cancelMany(db, await admin.listJobIds(db, { status: "queued" }));
  }),
  situation("two bad jobs", [], async (scene) => {
    await scene.enqueue("sync", "throw", { count: 2 });
    await runEvery(scene, 2, 5);
  }),
  situation("an API that has been down for three minutes", [], async (scene) => {
    await scene.enqueue("mail", "succeed");
    await scene.run();
    await scene.pass(1);
    await runEvery(scene, 1, 4, () => scene.enqueue("mail", "throw", { count: 3 }));
  }),
];

/** A job loses `count` workers, `minutes` apart, and the next one has just recovered it. */
async function crash(scene: Scene, count: number, minutes: number): Promise<void> {
  await scene.enqueue("mail", "succeed");
  await scene.claimAndVanish();
  for (let crashes = 0; crashes < count; crashes += 1) {
    await scene.pass(minutes);
    await scene.recoverAndDie();
  }
}

/** A deploy kills `count` running jobs at once, and the next runner recovers them. */
async function kill(scene: Scene, count: number, maxAttempts: number): Promise<void> {
  await scene.enqueue("mail", "succeed", { count, maxAttempts });
  await scene.claimAndVanish();
  await scene.run();
  await scene.pass(2);
}

const DYING = { says: /^Workers keep dying .* drizzle-queue job \d+$/ };

const CRASHES: readonly Situation[] = [
  situation(
    "a job that has killed five workers",
    failing("mail"),
    (scene) => crash(scene, 5, 1),
    DYING,
  ),
  situation(
    "jobs with one attempt kill a worker every minute",
    failing("mail"),
    async (scene) => {
      for (let crashes = 0; crashes < 5; crashes += 1) {
        await scene.enqueue("mail", "succeed", { maxAttempts: 1 });
        await scene.claimAndVanish();
        await scene.run();
        await scene.pass(2);
      }
    },
    { says: /^Workers keep dying/ },
  ),
  situation(
    "five long jobs that have each lost two workers in rolling deploys",
    [],
    async (scene) => {
      for (let jobs = 0; jobs < 5; jobs += 1) {
        await scene.fixture.rows(
          `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, expired_leases, locked_by, started_at, lease_until, last_error, error_history)
         values ('default', 'mail', '{}', 'running', 3, 3, 2, 'w', now(), now() + interval '1 hour', 'LEASE_EXPIRED: lost',
           jsonb_build_array(jsonb_build_object('at', now() - interval '3 minutes'), jsonb_build_object('at', now())))`,
        );
        await scene.pass(1);
      }
    },
  ),
  situation("one kill -9", [], (scene) => crash(scene, 1, 1)),
  situation("a job that a rolling deploy passes along three workers", [], (scene) =>
    crash(scene, 3, 1),
  ),
  situation("a job that has lost five workers in two hours", [], (scene) => crash(scene, 5, 24)),
  situation("a deploy that kills 50 jobs with maxAttempts 10", [], (scene) => kill(scene, 50, 10)),
  situation("a deploy that kills 19 jobs with maxAttempts 1", [], (scene) => kill(scene, 19, 1)),
  // That is no crash loop, but the jobs are lost.
  situation(
    "a deploy that kills 50 jobs with maxAttempts 1",
    failing("mail"),
    (scene) => kill(scene, 50, 1),
    { says: /^The last 50 attempts .* have all failed/ },
  ),
];

/** One job of the name has just finished, and the others have waited for six hours. */
async function fallBehind(
  scene: Scene,
  name: "perCustomer" | "convert" | "importRow" | "render",
  app = queue,
): Promise<void> {
  await scene.enqueue(name, "succeed");
  await scene.run();
  await scene.pass(1);
  await scene.enqueue(name, "succeed");
  await scene.run({ queue: app });
  await scene.enqueue(name, "succeed", { count: 5 });
  await scene.fixture.rows(
    `update queue_jobs set created_at = now() - interval '6 hours', available_at = now() - interval '6 hours'
     where status = 'queued'`,
  );
}

const TOO_SLOW = /last finished about .* If it does not shrink, add workers/;

const LIMITS: readonly Situation[] = [
  situation(
    "a backlog without a limit",
    late("render", "video"),
    (scene) => fallBehind(scene, "render"),
    {
      says: TOO_SLOW,
    },
  ),
  ...(["convert", "importRow"] as const).flatMap((name) => {
    const problems = late(name, queue.jobs[name].queue);
    const afterRemoval = (scene: Scene) => fallBehind(scene, name, unlimitedQueue);
    return [
      situation(`${name}'s limit was removed`, problems, afterRemoval, {
        queue: unlimitedQueue,
        says: TOO_SLOW,
      }),
      situation(
        `${name}'s limit is in force, but the route's queue lacks it`,
        [],
        (scene) => fallBehind(scene, name),
        {
          queue: unlimitedQueue,
        },
      ),
      situation(
        `${name}'s limit is in force, the route's queue lacks it, and another queue is busy`,
        [],
        async (scene) => {
          await fallBehind(scene, name);
          await scene.fixture.rows(
            `insert into queue_jobs (queue, name, payload, status, outcome, started_at, finished_at)
             select 'default', 'mail', '{}', 'done', 'done', now(), now() from generate_series(1, 100)`,
          );
        },
        { queue: unlimitedQueue },
      ),
    ];
  }),
  situation(
    "no runner for 62 minutes, in a limited queue that may wait an hour",
    late("importRow", "imports"),
    async (scene) => {
      await scene.enqueue("importRow", "succeed", { count: 5 });
      await scene.run({ leaves: 3 });
      await scene.pass(62);
    },
    { options: { lateAfterByQueue: { imports: { hours: 1 } } } },
  ),
  situation(
    "perKey is in force, but the route's queue lacks it",
    [],
    (scene) => fallBehind(scene, "perCustomer"),
    {
      queue: unlimitedQueue,
    },
  ),
  ...[23, 27].map((hours) =>
    situation(
      `a daily quota that was last used ${hours} hours ago`,
      hours > 24 ? late("importRow", "imports") : [],
      async (scene) => {
        await scene.enqueue("importRow", "succeed", { count: 8 });
        await scene.run({ leaves: 6 });
        await scene.pass(24 * 60);
        await scene.run({ leaves: 4 });
        await scene.pass(hours * 60);
      },
      { options: { lateAfterByQueue: { imports: { days: 1 } } }, says: /set lateAfterByQueue/ },
    ),
  ),
  ...[4, 20].map((minutes) =>
    situation(
      `rate-limited functions that sleep, of which the last started ${minutes} minutes ago`,
      minutes > 15 ? late("onboard", "imports") : [],
      async (scene) => {
        await scene.enqueue("onboard", "sleep", { count: 8 });
        await scene.run({ leaves: 6 });
        await scene.pass(30);
        await scene.run({ leaves: 4 });
        await scene.pass(minutes);
      },
    ),
  ),
  situation(
    "hung handlers fill the slots",
    late("render", "video"),
    async (scene) => {
      await scene.enqueue("render", "hang");
      await scene.claimAndVanish(60);
      await scene.enqueue("render", "succeed");
      await scene.pass(20);
    },
    { says: /has been running for 20 min.* --status running --queue video$/ },
  ),
  situation(
    "drains keep aborting a job",
    late("render", "video"),
    async (scene) => {
      await scene.enqueue("render", "hang");
      await scene.pass(20);
      await scene.fixture.rows(
        "update queue_jobs set cut_off_at = available_at, started_at = now(), released_at = now()",
      );
    },
    { says: /Drains keep running out of time/ },
  ),
];

const within = (name: string, says?: RegExp): Route => ({
  options: { lateAfter: { days: 9 }, finishWithinByQueue: { [name]: { hours: 1 } } },
  ...(says && { says }),
});

/** Repeats a job's run `count` times, as soon as it is due. */
async function rerun(scene: Scene, count: number, minutes: number): Promise<void> {
  for (let runs = 0; runs < count; runs += 1) {
    await scene.run();
    await scene.pass(minutes);
  }
}

const requeueAll = async ({ fixture: { db } }: Scene, does: "429" | "succeed") => {
  for (const id of await admin.listJobIds(db, { status: "failed" }))
    await admin.requeue(db, id, { payload: { ...GOOD, does }, fromStart: true });
};

const FINISH_WITHIN: readonly Situation[] = [
  situation(
    "too few workers for a queue with perKey",
    late("perCustomer", "customers"),
    (scene) => fallBehind(scene, "perCustomer"),
    within("customers", /unfinished after 6 h/),
  ),
  situation(
    "the same if finishWithinByQueue omits that queue",
    [],
    (scene) => fallBehind(scene, "perCustomer"),
    { options: { finishWithinByQueue: { default: { hours: 1 } } } },
  ),
  situation(
    "a provider keeps answering 429",
    late("callApi", "api"),
    async (scene) => {
      await scene.enqueue("callApi", "429");
      await rerun(scene, 7, 10);
      await scene.run();
    },
    within("api", /has snoozed, and is still unfinished after 70 min/),
  ),
  situation(
    "a provider has answered 429 three times",
    [],
    async (scene) => {
      await scene.enqueue("callApi", "429", { delay: { hours: 5 } });
      await scene.pass(5 * 60);
      await rerun(scene, 3, 10);
    },
    within("api"),
  ),
  situation(
    "a handler without a timeout hangs",
    late("render", "video"),
    async (scene) => {
      await scene.enqueue("render", "hang");
      await scene.claimAndVanish(120);
      await scene.pass(90);
    },
    within("video", /unfinished after 90 min\. It is running\./),
  ),
  situation(
    "a pause outlasts finishWithinByQueue",
    late("render", "video"),
    async (scene) => {
      await admin.pauseQueue(scene.fixture.db, "video");
      await scene.enqueue("render", "succeed");
      await scene.pass(90);
    },
    within("video", /Its queue is paused/),
  ),
  situation(
    "no worker can read a payload",
    late("render", "video"),
    async (scene) => {
      await scene.enqueue("render", "succeed");
      await scene.fixture.rows("update queue_jobs set payload = '7'");
      const until = "select from queue_jobs where last_error is not null";
      await scene.run({ leaves: 1, until });
      await scene.pass(90);
      await scene.run({
        leaves: 1,
        until: `${until} and started_at > now() - interval '1 minute'`,
      });
    },
    within("video"),
  ),
  situation(
    "a job has been retrying for over an hour",
    late("mail"),
    async (scene) => {
      await scene.enqueue("mail", "throw");
      await rerun(scene, 2, 35);
      await scene.run();
    },
    within("default"),
  ),
  situation(
    "a delayed job after 11 retries",
    [],
    async (scene) => {
      await scene.enqueue("stubborn", "throw", { delay: { hours: 5 } });
      await scene.pass(5 * 60);
      await rerun(scene, 3, 1);
    },
    within("default"),
  ),
  situation(
    "a requeued job that snoozes for ten minutes",
    [],
    async (scene) => {
      await scene.enqueue("report", "throw");
      await rerun(scene, 1, 5 * 60);
      await requeueAll(scene, "429");
      await rerun(scene, 1, 5);
    },
    within("default"),
  ),
  situation(
    "a job that was requeued just now",
    [],
    async (scene) => {
      await scene.enqueue("report", "throw");
      await rerun(scene, 1, 5 * 60);
      await requeueAll(scene, "succeed");
    },
    within("default"),
  ),
  situation(
    "delays, debounces, sleeps and waits",
    [],
    async (scene) => {
      await scene.enqueue("mail", "succeed", { delay: { hours: 9 } });
      for (const does of ["sleep", "wait"] as const) await scene.enqueue("mail", does);
      await scene.run();
      for (let edits = 0; edits < 4; edits += 1) {
        await scene.enqueue("reindex", "succeed");
        await scene.pass(40);
      }
    },
    within("default"),
  ),
  situation(
    "a function that snoozes once after many sleeps",
    [],
    async (scene) => {
      await scene.enqueue("mail", "sleep");
      await rerun(scene, 1, 14 * 24 * 60);
      await scene.fixture.rows("update queue_steps set ended_at = now()");
      await scene.fixture.rows(
        `update queue_jobs set lease_version = 50, payload = payload || '{"does": "429"}'`,
      );
      await rerun(scene, 1, 5);
    },
    within("default"),
  ),
];

export const SITUATIONS: readonly Situation[] = [
  ...MUST_ALERT,
  ...MUST_STAY_QUIET,
  ...CRASHES,
  ...LIMITS,
  ...FINISH_WITHIN,
];
