import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueuedJobs, FUTURE_CRON } from "../features/schedules/user-schedules-fixture.js";
import { openFixture } from "../support/fixture.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, type Release } from "./releases.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

function createApp(release: Release) {
  const digest = release.queue.defineJob({ payload: z.object({ at: z.string() }) });
  const queue = release.queue.createQueue({ jobs: { digest } });
  const common = { cron: FUTURE_CRON, missed: "all" } as const;
  return {
    store: (timing: object) =>
      db.transaction((tx) =>
        queue.schedule(tx, "digest", {}, { key: "ada", dueAtField: "at", ...common, ...timing }),
      ),
    async run() {
      await using scheduler = release.scheduler.createScheduler({
        queue,
        db,
        userSchedules: true,
        instrumentation: fixture.spy.listener,
      });
      await scheduler.start();
    },
  };
}

const previous = createApp(await importRelease(PREVIOUS_VERSION));
const current = createApp(currentRelease);
const past = { startAt: new Date("2020-01-01Z"), endAt: new Date("2021-06-01Z") };

describe.each([
  ["an interval", { cron: undefined, every: { days: 366 } }],
  ["a cron pattern with a start", { cron: "@yearly" }],
])("%s", (_, pattern) => {
  test.for([
    [PREVIOUS_VERSION, previous, current],
    ["this release", current, previous],
  ] as const)("stored by %s, it fires once per occurrence on the other", async ([, one, other]) => {
    await one.store({ ...pattern, ...past });
    await fixture.rows(
      "update queue_user_schedules set last_due_at = '2015-01-01Z', next_due_at = '2020-01-01Z'",
    );
    for (const app of [other, one]) {
      await app.run();
      expect(await enqueuedJobs(fixture)).toEqual(["2020", "2021"]);
    }
  });
});
