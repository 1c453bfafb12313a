/** The place in line that `explainJob` gives a job behind a limit. */
import { afterAll, afterEach, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { admin } from "../fixture.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** A number of jobs, and their columns as SQL. By default they are due, and have no limit key. */
type Jobs = readonly [count: number, columns?: Readonly<Record<string, string>>];

async function insert([count, columns]: Jobs): Promise<number> {
  const row = { queue: "'mails'", name: "'mail'", payload: "'{}'", ...columns };
  const rows = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (${Object.keys(row).join()})
     select ${Object.values(row).join()} from generate_series(1, ${count}) returning id::int`,
  );
  return Number(rows.at(-1)?.id);
}

const NOW = "statement_timestamp()";
const RUNNING = { status: "'running'", lease_until: "now() + interval '1 hour'" };
const DONE = { status: "'done'", outcome: "'done'", started_at: NOW, finished_at: NOW };
const LATER = { available_at: "now() + interval '1 day'" };
const URGENT = { priority: "1" };
const ACME = { fair_key: "'acme'", available_at: NOW, line_checked_at: NOW };
const GLOBEX = { ...ACME, fair_key: "'globex'" };
const PARKED = { ...ACME, line_checked_at: "'infinity'" };

// The last job of each row is explained.
test.each<[string, "max_running" | "max_per_key", readonly Jobs[], string | undefined]>([
  ["a long line", "max_running", [[23_565]], "queue: 23,564."],
  ["no line", "max_running", [[1]], undefined],
  [
    "other queues and delayed jobs",
    "max_running",
    [[4, { queue: "'other'", ...URGENT }], [4, LATER], [4, { priority: "9" }], [3]],
    "queue: 2.",
  ],
  ["urgent jobs", "max_running", [[4, URGENT], [3]], "queue: at least 6."],
  [
    "an urgent job to come",
    "max_running",
    [[1, { ...URGENT, ...LATER }], [3]],
    "queue: at least 2.",
  ],
  [
    "an urgent job just done",
    "max_running",
    [[1, { ...URGENT, ...DONE }], [3]],
    "queue: at least 2.",
  ],
  ["other keys", "max_per_key", [[9, GLOBEX], [9], [3, ACME]], "limit key: 2."],
  [
    "parked jobs",
    "max_per_key",
    [
      [4, PARKED],
      [3, ACME],
    ],
    "limit key: 6.",
  ],
  [
    "urgent jobs of the key",
    "max_per_key",
    [
      [4, { ...ACME, ...URGENT }],
      [3, ACME],
    ],
    "limit key: at least 6.",
  ],
  ["keys, for a job without one", "max_per_key", [[9, ACME], [3]], "queue: at least 2."],
])("counts the jobs ahead, given %s", async (_, limit, jobs, expected) => {
  await fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ('host:1:a', '{mails}', '{mail}', 1000)",
  );
  const running = await insert([1, { ...RUNNING, ...(limit === "max_per_key" && ACME) }]);
  await fixture.rows(
    `insert into queue_limits (queue, max_running, max_per_key, running)
     values ('mails', 1, ${limit === "max_per_key" ? 1 : null}, '[${running}]')`,
  );
  let id = 0;
  for (const each of jobs) id = await insert(each);
  await insert([5, jobs.at(-1)?.[1] ?? {}]);
  const reasons = (await admin.explainJob(fixture.db, id)) ?? [];
  expect(new Set(reasons.map(({ reason }) => reason))).toEqual(new Set(["limited"]));
  expect(reasons.at(-1)?.text.split(" Due jobs ahead of it for its ")[1]).toBe(expected);
});
