/** All views agree on whether a job waits for a limit or for a slot, even between two claims. */
import { afterAll, afterEach, expect, test } from "vitest";
import { browse } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { createLimitedQueue, viewsOf } from "./limited-views.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** What the last claim left under a limit of four: the seconds since each use was freed. */
const CASES = [
  ["is full", [-30, -30, -30, -30], 1, "limited"],
  ["has just freed one", [0, -30, -30, -30], 9, "limited"],
  ["has just freed all", [0, 0, 0, 0], 9, "limited"],
  ["has just freed enough", [0, 0, -30, -30], 2, "due"],
  ["was freed long ago", [30, 30, 30, 30], 9, "due"],
  ["is hardly used", [-30], 9, "due"],
] as const;

const startTimes = (freed: readonly number[]): string =>
  `array(select ((extract(epoch from now()) - 60 - ago) * 1e6)::bigint as at from unnest('{${freed.join()}}'::int[]) as ago order by at)`;

async function insertRunning(freed: readonly number[]): Promise<string> {
  const rows = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, fair_key, started_at, status, outcome, finished_at, lease_until)
     select 'default', 'sync', '{}', 'acme', now() - interval '1 minute', case when ago < 0 then 'running' else 'done' end,
       case when ago >= 0 then 'done' end, case when ago >= 0 then now() - ago * interval '1 s' end,
       case when ago < 0 then now() + interval '1 minute' end
     from unnest('{${freed.join()}}'::int[]) as ago returning id::int`,
  );
  return `'[${rows.map(({ id }) => id).join()}]'`;
}

const LIMITS = {
  "the queue's rate": async (freed: readonly number[]) =>
    `(queue, max_starts, per_ms, starts) values ('default', 4, 60000, to_jsonb(${startTimes(freed)}))`,
  "a key's rate": async (freed: readonly number[]) =>
    `(queue, max_per_key, max_key_starts, key_per_ms, of_queue, limit_key, key_starts)
     values ('default', 100, 4, 60000, null, null, null), ('key', null, null, null, 'default', 'acme', ${startTimes(freed)})`,
  "the queue's concurrency": async (freed: readonly number[]) =>
    `(queue, max_running, running) values ('default', 4, ${await insertRunning(freed)})`,
  "a key's concurrency": async (freed: readonly number[]) =>
    `(queue, max_per_key, running) values ('default', 4, ${await insertRunning(freed)})`,
};

const table = Object.entries(LIMITS).flatMap(([name, limitRows]) =>
  CASES.map(([state, freed, due, reason]) => ({ name, limitRows, state, freed, due, reason })),
);

test.each(table)("$name $state: $reason", async ({ name, limitRows, freed, due, reason }) => {
  const queue = createLimitedQueue(
    name.includes("key") ? { perKey: { running: 4 } } : { running: 4 },
  );
  await fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ('w', '{default}', '{sync}', 1000)",
  );
  const rows = await limitRows(freed);
  let id = 0;
  for (let nth = 0; nth < due; nth += 1) ({ id } = await queue.enqueueNow(fixture.db, "sync", {}));
  await fixture.rows(`insert into queue_limits ${rows}`);
  const views = Object.entries(viewsOf(fixture, queue, id));
  const answers = await Promise.all(views.map(async ([view, ask]) => [view, await ask()]));
  expect(answers).toEqual(views.map(([view]) => [view, reason]));
});

test("the dashboard links the jobs and marks the times of an explanation, but not those in a name", async () => {
  const name = 'a" 2026-01-01 00:00:00 UTC (5 s ago)';
  const [head, next] = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, ordering_key, blockers, available_at)
     values ('mails', $1, '{}', 'a', 0, now()), ('mails', $1, '{}', 'a', 1, '2100-01-01Z') returning id::int`,
    [name],
  );
  const { body } = await browse(fixture).get(`/jobs/${next?.id}`);
  const remarks = body.match(/<p class="remark">.*?<\/p>/g)?.join("");
  expect(remarks).toMatch(new RegExp(`job <a href="[^"]*/${head?.id}">${head?.id}</a>, which`));
  expect(remarks).toContain("2026-01-01 00:00:00 UTC");
  expect(remarks?.match(/(?<=datetime=")\d+/g)).toEqual(["2100"]);
});
