/** Cancelling a job with its children, while it or one of them starts another. */
import { afterAll, beforeEach, expect, test } from "vitest";
import { runInProcess } from "../cli/in-process.js";
import { openFixture } from "../support/fixture.js";
import { browse, hiddenFields, type PageResponse } from "./fixture.js";

const fixture = await openFixture();
const browser = browse(fixture);
afterAll(() => fixture.close());

await fixture.rows(`
  create function start_child(parent bigint, child text) returns void language sql as $$
    insert into queue_steps (job_id, kind, name) values (parent, 'jobs', child);
    insert into queue_jobs (queue, name, payload, parent_id) select 'default', child, '{}', max(id) from queue_steps;
    update queue_steps set children = jsonb_build_object('name', child, 'count', 1, 'ids', array[(select max(id) from queue_jobs)]::text)
    where name = child
  $$;
  create function start_late_child() returns trigger language plpgsql as $$
    begin perform start_child(new.id, 'late'); return null; end
  $$`);

const [BATCH, ORDER, PACK] = ["1", "2", "3"];
const PATH = `/jobs/${ORDER}`;
const FORM = { action: "cancel-with-children", job: ORDER };

beforeEach(async () => {
  await fixture.rows(`
    drop trigger if exists late on queue_jobs; truncate queue_jobs, queue_steps restart identity;
    insert into queue_jobs (queue, name, payload) values ('default', 'batch', '{}');
    select start_child(${BATCH}, 'order'); select start_child(${ORDER}, 'pack')`);
});

/** The child appears at the last possible moment, so only a listing after the cancel finds it. */
const startChildOnCancel = (id: string) =>
  fixture.rows(
    `create trigger late after update of status on queue_jobs for each row when (new.id = ${id}) execute function start_late_child()`,
  );
const listOpen = async () =>
  (await fixture.rows("select name from queue_jobs where finished_at is null order by id")).map(
    ({ name }) => name,
  );
const click = () =>
  browser.post(PATH, { ...FORM, once: `${new Date().toISOString()}_${crypto.randomUUID()}` });
const submit = (page: PageResponse, fields: Record<string, string> = { confirmed: "yes" }) =>
  browser.post(PATH, { ...hiddenFields(page, "confirmed"), ...fields });
const cancel = (line: string) =>
  runInProcess(`cancel ${line} --with-children`.split(" "), fixture.url);

const WAYS: [string, () => Promise<unknown>][] = [
  ["a confirmed form", async () => submit(await click())],
  ["a form without a confirmation", () => browser.post(PATH, FORM)],
  ["the CLI", () => cancel(ORDER)],
];

test.for(
  WAYS.flatMap(([way, act]) => [
    [way, "child", ORDER, act] as const,
    [way, "grandchild", PACK, act] as const,
  ]),
)("%s cancels a %s that starts at the last moment", async ([, , parent, act]) => {
  await startChildOnCancel(parent);
  await act();
  expect(await fixture.rows("select status from queue_jobs where name = 'late'")).toEqual([
    { status: "cancelled" },
  ]);
  expect(await listOpen()).toEqual(["batch"]);
});

test.for(WAYS)("%s leaves even the unawaited children of a locked job", async ([, act]) => {
  await fixture.rows("update queue_steps set ended_at = now() where name = 'pack'");
  await fixture.db.transaction(async (tx) => {
    await tx.execute(`select from queue_jobs where id = ${ORDER} for update`);
    await act();
  });
  expect(await listOpen()).toEqual(["batch", "order", "pack"]);
});

test("confirming adds the job's new children, but not those of an included parent", async () => {
  const page = await submit(await click(), { include: "parents:absent" });
  expect(page.text).toContain("including any that start before you confirm");
  await fixture.rows(`select start_child(${ORDER}, 'ship'); select start_child(${BATCH}, 'other')`);
  expect((await submit(page)).text).toContain("4 cancelled; 1 not cancelled");
  expect(await listOpen()).toEqual(["other"]);
});

test("confirming spares a new child that another job awaits, and reports it", async () => {
  const page = await click();
  await fixture.rows(`
    select start_child(${ORDER}, 'shared'); select start_child(4, 'helper');
    update queue_jobs set idempotency_key = 'k' where name = 'shared';
    insert into queue_jobs (queue, name, payload) values ('default', 'stranger', '{}');
    insert into queue_steps (job_id, kind, name, children)
    values (6, 'jobs', 'wait', '{"name": "shared", "count": 1, "ids": "{4}", "keys": ["k"]}')`);
  expect((await submit(page)).text).toContain("2 cancelled; 2 not cancelled");
  expect(await listOpen()).toEqual(["batch", "shared", "helper", "stranger"]);
});

test("a filter adds no job that it has not counted, and names it", async () => {
  await startChildOnCancel(ORDER);
  expect((await cancel("--name order --include-scheduled")).output).toContain(
    "Child jobs started meanwhile: 4.",
  );
  expect(await listOpen()).toEqual(["batch", "late"]);
});
