import { afterAll, afterEach, expect, test } from "vitest";
import { openFixture } from "../support/fixture.js";
import { browse, insertFinished } from "./fixture.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const getPage = () => browse(fixture).get("/workers");

const insertWorker = (id: string, seenAgo = "0") =>
  fixture.rows(
    `insert into queue_workers (id, queues, names, poll_interval_ms, started_at, seen_at)
     values ($1, '{default}', '{report}', 1000, now() - interval '3 hours', now() - $2::interval)`,
    [id, seenAgo],
  );

async function claim(
  worker: string | null,
  { ago = "2 minutes", lease = "1 hour", queue = "default", count = 1 } = {},
): Promise<number | undefined> {
  const [job] = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, status, attempts, locked_by, started_at, lease_until)
     select $4, 'report', '{}', 'running', 1, $1, now() - $2::interval, now() + $3::interval
     from generate_series(1, $5::int) returning id::int`,
    [worker, ago, lease, queue, count],
  );
  return job?.id;
}

test("lists each live worker with its jobs, earliest claim first", async () => {
  await insertWorker("host:1:a");
  await insertWorker("host:2:idle");
  await insertWorker("host:3:dead", "5 minutes");
  const late = await claim("host:1:a");
  const early = await claim("host:1:a", { ago: "9 minutes", queue: "mails" });
  const { text, body } = await getPage();
  const about = "Started 3 h ago . Queues: default Job names report";
  expect(text).toContain(
    `host:1:a ${about} report #${early} claimed 9 min ago report #${late} claimed 2 min ago host:2:idle ${about} None found A claimed job is running, or is prefetched`,
  );
  expect(text).not.toMatch(/dead|Lost|stopped early|No workers/);
  expect(body).toContain(`href="./jobs/${early}"`);
});

test("shows the jobs of unregistered and dead workers, and those of no worker", async () => {
  await insertWorker("host:3:dead", "5 minutes");
  const lost = await claim("host:3:dead", { ago: "9 minutes", lease: "-4 minutes" });
  const drained = await claim("drain:1:a", { ago: "3 minutes" });
  const orphan = await claim(null);
  const { text } = await getPage();
  expect(text).toContain("host:3:dead Last seen 5 min ago");
  expect(text).toContain(
    `report #${lost} claimed 9 min ago Lost: its lease expired 4 min ago drain:1:a Not registered`,
  );
  expect(text).toContain(`report #${drained} claimed 3 min ago No worker report #${orphan}`);
});

test("says whether there are signs of unregistered workers", async () => {
  expect((await getPage()).text).toContain("No workers seen");
  await insertFinished(fixture, "done", 1);
  await fixture.rows("update queue_jobs set started_at = now(), finished_at = now()");
  expect((await getPage()).text).toContain("No worker is registered, but a job ran");
});

test("folds a worker's later jobs, and says if some are missing", async () => {
  await claim("drain:1:a", { count: 1_001 });
  const { text } = await getPage();
  expect(text).toContain("992 more");
  expect(text).toContain("some claimed jobs may be missing");
});

test("omits only workers without jobs from a long list", async () => {
  for (let n = 10; n < 63; n++) await insertWorker(`host:${n}`);
  await claim("host:62");
  const { text } = await getPage();
  expect(text).toContain("host:62");
  expect(text).toContain("And 2 more workers.");
});

test("a job that is claimed while the page is read was not claimed in the future", async () => {
  await claim("drain:1:a", { ago: "-30 seconds" });
  expect((await getPage()).text).toContain("claimed 0 s ago");
});
