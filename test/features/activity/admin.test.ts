import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { admin } from "../../admin/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Inserts an activity row for `done` jobs that took 100 ms each. Returns the row's start time. */
async function insertActivity(
  minutes: number,
  slicesAgo: number,
  name: string,
  done: number,
): Promise<Date> {
  const took = Array.from({ length: 28 }, (_, bucket) => (bucket === 27 ? done : 0));
  const [row] = await fixture.rows<{ at: Date }>(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     select $1::int, date_bin($1::int * interval '1 minute', now(), 'epoch') - $2::int * $1::int * interval '1 minute', 'default', $3, $4::int, 1, 2, '{1}', $5
     returning begins_at as at`,
    [minutes, slicesAgo, name, done, took],
  );
  return row?.at ?? new Date(0);
}

test.each([
  ["hour", 1, 60],
  ["day", 60, 24],
  ["week", 1_440, 7],
] as const)(
  "returns every time slice of the last %s, including empty slices",
  async (period, minutes, count) => {
    const startTimes = [
      await insertActivity(minutes, 3, "report", 50),
      await insertActivity(minutes, 4, "report", 7),
    ];
    await insertActivity(minutes, count + 2, "report", 1_000);
    const [report, ...others] = await admin.activity(fixture.db, { period });
    expect(others).toEqual([]);
    expect(report).toMatchObject({
      queue: "default",
      name: "report",
      done: 57,
      failed: 2,
      retried: 4,
    });
    expect(report?.tookMs?.median).toBeGreaterThan(90);
    expect(report?.tookMs?.p99).toBeLessThan(110);
    expect(report?.waitedMs).toEqual({ median: 1, p99: 1 });
    const slices = report?.slices ?? [];
    expect(slices).toHaveLength(count);
    const steps = slices.slice(1).map(({ at }, nth) => Number(at) - Number(slices[nth]?.at));
    expect(new Set(steps)).toEqual(new Set([minutes * 60_000]));
    const busy = slices.filter(({ done }) => done > 0);
    expect(busy.map(({ at, done }) => [at, done])).toEqual([
      [startTimes[1], 7],
      [startTimes[0], 50],
    ]);
    const idle = slices.find(({ done }) => done === 0);
    expect(idle).toEqual({
      at: expect.any(Date),
      done: 0,
      failed: 0,
      retried: 0,
      waitedMs: null,
      tookMs: null,
    });
  },
);

test("hourly totals include minutes that are too recent to have a time slice", async () => {
  await insertActivity(1, 0, "report", 2);
  await insertActivity(1, 5, "report", 10);
  const [report] = await admin.activity(fixture.db, { period: "hour" });
  expect(report).toMatchObject({ done: 12 });
  expect(report?.slices.map(({ done }) => done).filter(Boolean)).toEqual([10]);
});

test("lists the busiest job names first", async () => {
  for (const [name, done] of [
    ["letter", 5],
    ["report", 70],
    ["apple", 5],
  ] as const)
    await insertActivity(60, 0, name, done);
  const names = (await admin.activity(fixture.db, { period: "day" })).map(({ name }) => name);
  expect(names).toEqual(["report", "apple", "letter"]);
});

test.each([
  [{ period: "month" }],
  [{ period: "toString" }],
  [{}],
  [undefined],
  [{ period: "day", queue: "a" }],
])("rejects the invalid options %j", async (options) => {
  await expect(admin.activity(fixture.db, options as never)).rejects.toMatchObject({
    code: "INVALID_OPTION",
  });
});
