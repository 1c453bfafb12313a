/** Bulk actions whose jobs change, or whose database is cut, after the operator has confirmed. */
import pg from "pg";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { runInProcess } from "../cli/in-process.js";
import { answerOnTerminal } from "../cli/terminal.js";
import { openFixture } from "../support/fixture.js";
import { drizzle } from "../support/matrix/node-postgres-drizzle.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { cutAfterWrites, isWrite } from "./cut-writes.js";
import { browse, hiddenFields, type PageResponse } from "./fixture.js";

const fixture = await openFixture();
const proxy = await createTcpProxy(fixture.url);
const pool = new pg.Pool({ connectionString: proxy.url }).on("error", () => {});
pool.on("connect", (client) => client.on("error", () => {}));
const browser = browse(fixture, { db: drizzle({ client: pool }) });
const repair = () => {
  proxy.intercept(undefined);
  proxy.resume();
};
afterEach(async () => {
  repair();
  await fixture.rows("truncate queue_jobs, queue_steps, queue_messages, changes restart identity");
});
afterAll(async () => {
  await pool.end();
  await proxy.close();
  await fixture.close();
});

// Counts what operators do to each job. The tests' own updates change `priority`, and do not count.
await fixture.rows(`
  create table changes (id bigint);
  create function note_change() returns trigger language plpgsql as $$
    begin insert into changes values (old.id); return null; end $$;
  create trigger updated after update on queue_jobs for each row
    when (old.priority = new.priority and (old.status, old.available_at) <> (new.status, new.available_at)) execute function note_change();
  create trigger deleted after delete on queue_jobs for each row execute function note_change()`);
const listChanged = async () =>
  (await fixture.rows<{ id: number }>("select id::int from changes order by id")).map(
    ({ id }) => id,
  );
const range = (count: number) => Array.from({ length: count }, (_, index) => index + 1);

const QUEUED = "status = 'queued', outcome = null, finished_at = null";
const STATES = {
  due: QUEUED,
  failed:
    "status = 'failed', outcome = 'failed', finished_at = clock_timestamp(), last_error = 'Error: no ink'",
  done: "status = 'done', outcome = 'done', finished_at = clock_timestamp()",
  retrying: `${QUEUED}, waits_for = 'retry', attempts = 1, started_at = clock_timestamp(), available_at = now() + interval '1 hour'`,
  sleeping: `${QUEUED}, waits_for = 'sleep', started_at = clock_timestamp(), available_at = now() + interval '1 day'`,
  delayed: `${QUEUED}, available_at = now() + interval '1 day'`,
};
type State = keyof typeof STATES;
const move = async (state: State, condition = "true") => {
  await fixture.rows(
    `update queue_jobs set ${STATES[state]}, priority = (priority + 1) % 10 where ${condition}`,
  );
};
async function insert(state: State, count: number) {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload) select 'default', 'report', '{}' from generate_series(1, ${count})`,
  );
  await move(state);
}

async function preview(action: string, state: State) {
  const path = `/jobs?status=${state === "failed" ? "failed" : "queued"}`;
  const once = `${new Date().toISOString()}_${crypto.randomUUID()}`;
  const page = await browser.post(path, { once, action: `${action}:all` });
  const ticked = state === "sleeping" && { includeScheduled: "on" };
  return {
    confirm: () =>
      browser.post(path, { ...hiddenFields(page, "confirmed"), confirmed: "yes", ...ticked }),
    press: (on: PageResponse, button = {}) =>
      browser.post(path, { ...hiddenFields(on, "resumed"), ...button }),
  };
}
const run = (line: string) => runInProcess(line.split(" "), proxy.url);

/** Makes writes, but not reads, wait for a table lock. `release` first runs `sql`. */
async function holdWrites(): Promise<{
  whenBlocked(): Promise<void>;
  release(sql?: string): Promise<void>;
}> {
  const client = await fixture.pool.connect();
  onTestFinished(() => client.release(true));
  await client.query("begin; lock queue_jobs in exclusive mode");
  const listBlocked = () =>
    fixture.rows(
      "select from pg_locks where not granted and relation = 'queue_jobs'::regclass and database = (select oid from pg_database where datname = current_database())",
    );
  return {
    whenBlocked: () => expect.poll(listBlocked, { interval: 5 }).toHaveLength(1),
    async release(sql = "select") {
      await client.query(`${sql}; commit`);
    },
  };
}

test.for<[string, State, State, number[]]>([
  ["cancel", "due", "sleeping", [1, 3]],
  ["cancel", "due", "delayed", [1, 3]],
  ["cancel", "sleeping", "sleeping", [1, 3]],
  ["cancel", "retrying", "retrying", [1, 2, 3]],
  ["run-now", "sleeping", "sleeping", [1, 3]],
  ["run-now", "retrying", "sleeping", [1, 3]],
  ["run-now", "retrying", "retrying", [1, 3]],
  ["requeue", "failed", "failed", [1, 3]],
])(
  "%s of %s jobs, one of which is %s anew just before the write, changes %j",
  async ([action, state, next, changed]) => {
    await insert(state, 3);
    const { confirm } = await preview(action, state);
    const lock = await holdWrites();
    const confirmed = confirm();
    await lock.whenBlocked();
    await lock.release(`update queue_jobs set ${STATES[next]}, priority = 9 where id = 2`);
    const { text } = await confirmed;
    expect(await listChanged()).toEqual(changed);
    expect(text.includes("1 left alone: changed since")).toBe(changed.length < 3);
  },
);

test("a requeue does not advise a new job for one that a colleague's requeue has finished", async () => {
  await insert("failed", 2);
  const { confirm } = await preview("requeue", "failed");
  await move("done", "id = 2");
  expect((await confirm()).text).toMatch(/^1 requeued; 1 left alone: changed since/i);
});

test.for<[string, State, State]>([
  ["cancel --name report", "sleeping", "sleeping"],
  ["run-now --name report", "sleeping", "sleeping"],
  ["delete --status failed", "failed", "failed"],
  ["reschedule --name report --delay 1h", "due", "delayed"],
])("%s reports a %s job that is %s anew during its question", async ([line, state, next]) => {
  await insert(state, 3);
  if (state === "due") await move("delayed", "id = 1");
  answerOnTerminal("y", () => move(next, "id = 2"));
  const { code, output } = await run(line);
  expect([code, await listChanged()]).toEqual([0, [1, 3]]);
  expect(output).toMatch(/^2 +moved_on/m);
});

test("requeue <id> fails if the job has been cancelled anew during its question", async () => {
  const cancel = async () => {
    await fixture.rows(
      "update queue_jobs set status = 'cancelled', outcome = 'cancelled', finished_at = now(), priority = priority + 1",
    );
  };
  await insert("delayed", 1);
  await cancel();
  answerOnTerminal("y", cancel);
  const { code, output } = await run("requeue 1");
  expect([code, output, await listChanged()]).toEqual([1, expect.stringContaining("moved_on"), []]);
});

test("a second click says that the first is still running, and later what it did", async () => {
  await insert("due", 3);
  const { confirm, press } = await preview("cancel", "due");
  const lock = await holdWrites();
  const first = confirm();
  await lock.whenBlocked();
  const second = await confirm();
  await lock.release();
  expect([second.text, (await first).text]).toEqual([
    expect.stringMatching(/^Still running/),
    expect.stringMatching(/^3 cancelled\./),
  ]);
  expect((await press(second)).text).toMatch(
    /^Nothing was done, because this form was already submitted. Its result was: 3 cancelled\./,
  );
});

const JOBS = 2_100;

describe.for<[string, State]>([
  ["cancel", "due"],
  ["requeue", "failed"],
  ["run-now", "retrying"],
])("if the database is cut during %s", ([action, state]) => {
  /** Some of the changed jobs run and fail again, so that a repeat would change them twice. */
  const failAgain = () => action !== "cancel" && move(state, "id in (1, 1500)");

  test.for([1, 2])("after write %i, the dashboard says so, and can finish", async (writes) => {
    await insert(state, JOBS);
    const { confirm, press } = await preview(action, state);
    cutAfterWrites(proxy, writes);
    const interrupted = await confirm();
    expect([interrupted.status, await listChanged()]).toEqual([503, range(writes * 1_000)]);
    expect(interrupted.text).toContain(
      `changed ${writes === 1 ? 0 : "1,000"} jobs, and its last statement may have changed more`,
    );
    expect((await confirm()).text).toContain("Some of the jobs may have been changed");
    repair();
    if (writes === 2) await failAgain();
    // The outage has kept the receipt from being withdrawn.
    const page = writes === 1 ? await confirm() : interrupted;
    expect((await press(page, { resumed: "yes" })).status).toBe(200);
    expect(await listChanged()).toEqual(range(JOBS));
  });

  test("the command says so, and its advice finishes the work", async () => {
    await insert(state, JOBS);
    const line = `${action} --name report --skip-scheduled`;
    cutAfterWrites(proxy, 2);
    const { code, errors } = await run(line);
    expect([code, await listChanged()]).toEqual([2, range(2_000)]);
    expect(errors).toContain("changed 1,000 jobs, and its last statement may have changed more");
    repair();
    if (action === "requeue") await failAgain();
    const [, flags = ""] = /run the command again(?: with( .*Z))?\./.exec(errors) ?? [];
    expect(await run(line + flags)).toMatchObject({ code: 0 });
    expect(await listChanged()).toEqual(range(JOBS));
  });

  test("on a terminal, the command offers to finish", async () => {
    await insert(state, JOBS);
    cutAfterWrites(proxy, 2);
    answerOnTerminal("y", async () => {
      repair();
      await failAgain();
    });
    const { errors } = await run(`${action} --name report`);
    expect([errors, await listChanged()]).toEqual([
      expect.stringContaining("Change the remaining jobs?"),
      range(JOBS),
    ]);
  });

  test("after the last write, neither view denies the change", async () => {
    await insert(state, 4);
    const cutAfterAnswer = () => {
      let hasWritten = false;
      proxy.intercept((chunk, direction) => {
        if (direction === "toClient" || !chunk.includes("drizzle-queue:")) return "pass";
        if (!hasWritten) {
          hasWritten = isWrite(chunk);
          return "pass";
        }
        proxy.refuse();
        proxy.cut();
        return "drop";
      });
    };
    const { confirm } = await preview(action, state);
    cutAfterAnswer();
    const { text } = await confirm();
    expect(text).toMatch(/^4 (cancelled|requeued|due now)/);
    expect(text).not.toContain("No changes");
    repair();
    await move(state);
    cutAfterAnswer();
    const { code, output } = await run(`${action} --name report --skip-scheduled`);
    expect([code, output]).toEqual([0, expect.stringMatching(/^4 +(cancelled|requeued|due)/m)]);
  });
});

test("a cancel that is cut between a parent and its child names the child", async () => {
  await insert("due", 1);
  await fixture.rows(`
    with step as (
      insert into queue_steps (job_id, kind, name, children) values (1, 'jobs', 'mail', '{"name": "mail", "count": 1, "ids": "{2}"}') returning id
    ) insert into queue_jobs (queue, name, payload, parent_id) select 'mails', 'mail', '{}', id from step`);
  cutAfterWrites(proxy, 1);
  const { errors } = await run("cancel --name report --with-children --include-scheduled");
  expect([errors, await listChanged()]).toEqual([
    expect.stringMatching(/relatives by id: 2$/m),
    [1],
  ]);
});
