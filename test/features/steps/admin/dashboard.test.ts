import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { browse } from "../../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/**
 * Inserts a parent that waits for `children` jobs. Returns the ids of the parent and first child.
 */
async function insertParentWithChildren(
  children: number,
): Promise<{ parent: number; child: number }> {
  const [row] = await fixture.rows<{ parent: number; child: number }>(
    `with parent as (
       insert into queue_jobs (queue, name, payload, available_at)
       values ('default', 'report', '{}', 'infinity') returning id
     ), step as (
       insert into queue_steps (job_id, kind, name, position, ended_at, value, has_failed, message, key)
       select id, 'step', 'customer', 1, now(), '{"secret":"marker"}'::jsonb, false, null, null from parent
       union all select id, 'message', 'approval', 2, now(), null, true, 'approved', 'ada' from parent
     ), wait as (
       insert into queue_steps (job_id, kind, name) select id, 'jobs', 'letters' from parent returning id
     ), child as (
       insert into queue_jobs (queue, name, payload, available_at, parent_id)
       select 'mails', 'mail', '{}', now(), id from wait, generate_series(1, $1::int) returning id
     )
     select parent.id::int as parent, (select min(id)::int from child) as child from parent`,
    [children],
  );
  await fixture.rows(
    `update queue_steps set children = (
       select jsonb_build_object('name', 'mail', 'count', count(*), 'ids', array_agg(id order by id)::text)
       from queue_jobs where name = 'mail')
     where kind = 'jobs'`,
  );
  if (row === undefined) throw new Error("Nothing was inserted.");
  return row;
}

test("the job page shows the steps, and only the first children of a large fan-out", async () => {
  const { parent, child } = await insertParentWithChildren(3_000);
  const { text, body } = await browse(fixture).get(`/jobs/${parent}`);
  expect(body).toMatch(
    /3,000 of 3,000 jobs &quot;mail&quot;: <a href="\.\.\/jobs\/(\d+)">\1<\/a>, /,
  );
  expect(text).toMatch(/customer done .* approval timed out .* Message approved , key ada/);
  expect(text).toMatch(/letters 0 of 3,000 done .* mail #\d+ queued .* And 2,992 queued/);
  expect(text).toContain("Progress 0 of 3,000");
  expect(body).toContain(`href="../jobs/${child}"`);
  expect(text).not.toContain("marker");
  expect(text).not.toContain("Due");
});

test("the job page shows 'no jobs' for a step without children", async () => {
  const { parent } = await insertParentWithChildren(0);
  expect((await browse(fixture).get(`/jobs/${parent}`)).text).toContain("letters no jobs");
});

test("showPayloads reveals step values unless they are too large", async () => {
  const { parent } = await insertParentWithChildren(1);
  const browser = browse(fixture, { showPayloads: true });
  expect((await browser.get(`/jobs/${parent}`)).text).toContain("marker");
  await fixture.rows(
    `update queue_steps set value = (select jsonb_agg(md5(n::text)) from generate_series(1, 10000) as n) where name = 'customer'`,
  );
  expect((await browser.get(`/jobs/${parent}`)).text).toMatch(
    /The value \([\d,]+ bytes\) is too large/,
  );
});

test("a child's page links to its waiting parent", async () => {
  const { parent, child } = await insertParentWithChildren(1);
  const { text, body } = await browse(fixture).get(`/jobs/${child}`);
  expect(text).toContain(`Job ${parent} (&quot;report&quot;) is waiting for it.`);
  expect(body).toContain(`href="../jobs/${parent}"`);
});

test("cancelling a parent job offers to cancel its unfinished child jobs too", async () => {
  const { parent } = await insertParentWithChildren(3);
  const browser = browse(fixture);
  const path = `/jobs/${parent}`;
  const cancelPage = await browser.post(path, { action: "cancel", job: String(parent) });
  expect(cancelPage.text).toContain("1 cancelled; 3 not cancelled (child jobs).");
  expect(cancelPage.text).toContain("Cancel with children");
  const cancelAllPage = await browser.post(path, {
    action: "cancel-with-children",
    job: String(parent),
  });
  expect(cancelAllPage.text).toContain("1 already finished; 3 cancelled.");
  expect(cancelAllPage.text).not.toContain("Cancel with children");
});

test("the 'Requeue from start' button requeues the job and clears its steps", async () => {
  const { parent } = await insertParentWithChildren(1);
  const browser = browse(fixture);
  const path = `/jobs/${parent}`;
  expect((await browser.get(path)).text).not.toContain("Requeue from start");
  const cancelPage = await browser.post(path, { action: "cancel", job: String(parent) });
  expect(cancelPage.text).toContain("Requeue from start");
  const requeuePage = await browser.post(path, {
    action: "requeue-from-start",
    job: String(parent),
  });
  expect(requeuePage.text).toContain("Requeued.");
  expect(requeuePage.text).not.toContain("letters");
});
