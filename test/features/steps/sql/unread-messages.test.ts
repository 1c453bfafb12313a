/** Which messages a wait receives, and how many it reads to find them. */
import pg from "pg";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { sessionSetupSql } from "../../../../src/db/connections/session.js";
import type { Executor } from "../../../../src/db/executor.js";
import { tableNames } from "../../../../src/db/table-names.js";
import { createStepStatements } from "../../../../src/features/steps/sql/statements.js";
import type { Attempt } from "../../../../src/row/fence.js";
import { type Fixture, openFixture } from "../../../support/fixture.js";
import {
  countRowsExamined,
  type QueryPlanNode,
  recordQueryPlans,
} from "../../../support/query-plans.js";

let fixture: Fixture;
let client: pg.Client;
let nodes: QueryPlanNode[];
const executor: Executor = {
  run: async ({ name, text, values }) =>
    (await client.query({ name, text, values: [...values] })).rows,
};
const { write, finishReadyWaits } = createStepStatements(executor, tableNames(), false);

beforeAll(async () => {
  fixture = await openFixture();
  client = new pg.Client({ connectionString: fixture.url });
  await client.connect();
  await client.query(sessionSetupSql("test", 10_000));
  nodes = await recordQueryPlans(client);
});
beforeEach(async () => {
  await fixture.clear();
  await client.query("discard plans");
});
afterAll(async () => {
  await client.end();
  await fixture.close();
});

/** Inserts a running job with open waits for the messages of the key "a". */
async function insertWaitingJob(waits: number): Promise<Attempt> {
  const [job] = await fixture.rows<{ id: number }>(
    `with job as (
       insert into queue_jobs (queue, name, payload, status, attempts, lease_version, lease_until, started_at)
       values ('default', 'flow', '{}', 'running', 1, 1, now() + interval '1 hour', 'epoch') returning id
     ), wait as (
       insert into queue_steps (job_id, kind, name, message, key)
       select id, 'message', 'wait ' || n, 'note', 'a' from job, generate_series(1, $1::int) as n
     )
     select id::int from job`,
    [waits],
  );
  return { id: Number(job?.id), leaseVersion: 1, claimedUs: 0 };
}

/** Sends messages whose values count from 1. `seconds` is SQL for the send time of message `n`. */
const send = (count: number, seconds: string) =>
  fixture.rows(
    `insert into queue_messages (name, key, value, sent_at)
     select 'note', 'a', to_jsonb(n), now() + (${seconds}) * interval '1 second' from generate_series(1, $1::int) as n`,
    [count],
  );

async function receive(attempt: Attempt): Promise<unknown[]> {
  const ended = (await finishReadyWaits({ attempt, position: 2 })) ?? [];
  return ended.toSorted((a, b) => a.name.localeCompare(b.name)).map(({ value }) => value);
}

const writeBesideWaits = (attempt: Attempt) =>
  write({ attempt, step: { kind: "step", name: "work", position: 1 }, hasOpenWaits: true });

const SKIPPED: Record<string, (attempt: Attempt) => Promise<unknown>> = {
  "were sent before the job began": () => send(20_000, "-n - 60"),
  "the job consumed before a restart": async ({ id }) => {
    await send(20_000, "n / 1000.0");
    await fixture.rows(
      `insert into queue_steps (job_id, kind, name, started_at, ended_at, value)
       select $1, 'start', 'restart', 'epoch', now(), jsonb_build_object('taken', jsonb_build_object(
         '["note", "a"]', jsonb_build_object('upTo', max(id), 'ids', '[]'::jsonb)
       )) from queue_messages`,
      [id],
    );
  },
};

describe.each(["for empty tables", "with statistics"])("on a plan made %s", (planned) => {
  test.each(Object.entries(SKIPPED))(
    "a wait reads neither the messages that %s, nor other keys, nor all of its backlog",
    async (_, insertSkipped) => {
      const first = await insertWaitingJob(1);
      await writeBesideWaits(first);
      await receive(first);
      const attempt = await insertWaitingJob(2);
      await insertSkipped(attempt);
      await fixture.rows(`insert into queue_messages (name, key, value)
        select 'note', 'other ' || n % 3, '0' from generate_series(1, 20000) as n`);
      await send(5_000, "60 + n");
      if (planned === "with statistics") await fixture.rows("analyze queue_messages");
      nodes.length = 0;
      expect(await writeBesideWaits(attempt)).toMatchObject({ hasReadyWaits: true });
      expect(await receive(attempt)).toEqual([1, 2]);
      expect(Math.max(...nodes.map(countRowsExamined))).toBeLessThan(200);
    },
  );
});

test.each([
  ["the clock was set back", 50, "100 - n"],
  ["they have the same time", 500, "1"],
])("messages arrive in the order of their sends if %s", async (_, count, seconds) => {
  const attempt = await insertWaitingJob(3);
  await send(count, seconds);
  // Moves the first messages to the end of the table, and so of their place in the index.
  await fixture.rows("update queue_messages set delivered_at = now() where value <= '3'");
  expect(await receive(attempt)).toEqual([1, 2, 3]);
});

test("the check of 300 parallel waits looks up their job once, instead of once for each", async () => {
  const attempt = await insertWaitingJob(300);
  await fixture.rows(`update queue_steps set key = name where name <> 'wait 1'`);
  await send(1, "1");
  nodes.length = 0;
  expect(await receive(attempt)).toEqual([1]);
  const lookups = nodes.filter((node) =>
    /^queue_(steps|jobs)$/.test(Object(node)["Relation Name"]),
  );
  expect(lookups).not.toEqual([]);
  expect(Math.max(...lookups.map((node) => node["Actual Loops"]))).toBeLessThan(5);
});
