import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { codeBlocks, readPage } from "./pages.js";

const blocks = codeBlocks(readPage("docs/reference/scaling.md"));
const [, AUTOSCALER_QUERY = ""] = readPage("examples/kubernetes/scaled-object.yaml").text.split(
  "query: |\n",
);
const GRANTS = blocks.find(({ language }) => language === "sql")?.code ?? "";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Inserts due jobs into the queue "mails". `columns` maps column names to SQL expressions. */
function insert(count: number, columns: Readonly<Record<string, string>> = {}): Promise<unknown> {
  const all = { queue: "'mails'", name: "'letter'", payload: "'{}'", ...columns };
  return fixture.rows(`
    insert into queue_jobs (${Object.keys(all).join(", ")})
    select ${Object.values(all).join(", ")} from generate_series(1, ${count}) as n`);
}

const RUNNING = { status: "'running'", lease_until: "now() + interval '1 hour'" };
const DONE = { status: "'done'", outcome: "'done'", finished_at: "now()" };
const BLOCKED = { ordering_key: "'a'", blockers: "1" };
const DELAYED = { available_at: "now() + interval '1 hour'" };

/** KEDA requires a single row with a single non-null number. */
async function queryDesiredSlots(): Promise<unknown> {
  const rows = await fixture.rows(AUTOSCALER_QUERY);
  expect(rows).toHaveLength(1);
  return Object.values(rows[0] ?? {})[0];
}

test("the autoscaler query counts only running, due and lease-expired jobs of its queues", async () => {
  expect(await queryDesiredSlots()).toBe(0);
  for (const columns of [DONE, BLOCKED, DELAYED, { queue: "'other'" }]) await insert(50, columns);
  await insert(1, RUNNING);
  await insert(2, { ...RUNNING, lease_until: "now()" });
  await insert(10, { priority: "n - 1" });
  await insert(20, { queue: "'default'" });
  expect(await queryDesiredSlots()).toBe(33);
});

const throttleSql = (until: string): string =>
  `insert into queue_limits (queue, of_queue, limit_key, held_until) values ('any', 'mails', '', ${until})`;

test.each([
  ["is paused", "insert into queue_controls (queue, paused_at) values ('mails', now())", 2],
  [
    "has only a paused name",
    "insert into queue_controls (queue, paused_job) values ('any', 'letter')",
    2,
  ],
  ["is throttled", throttleSql("now() + interval '1 hour'"), 2],
  ["is no longer throttled", throttleSql("now()"), 12],
  [
    "has a rate limit",
    "insert into queue_limits (queue, max_starts, per_ms) values ('mails', 2, 999)",
    2,
  ],
])(
  "the autoscaler query counts only runnable jobs if the queue %s",
  async (_, statement, count) => {
    await insert(2, RUNNING);
    await insert(10);
    await fixture.rows(statement);
    expect(await queryDesiredSlots()).toBe(count);
  },
);

test("the autoscaler query avoids a full table scan even if one tenant has many queued jobs", async () => {
  await insert(3_000, { fair_key: "'big'", line_checked_at: "now()" });
  await insert(3, { ...RUNNING, fair_key: "'small'", line_checked_at: "now()" });
  for (const columns of [DONE, BLOCKED, DELAYED, { queue: "'default'" }])
    await insert(10_000, columns);
  await fixture.rows(`
    insert into queue_limits (queue, max_per_key, running) select 'mails', 3, jsonb_agg(id) from queue_jobs where status = 'running';
    analyze queue_jobs`);
  expect(await queryDesiredSlots()).toBe(1_003);
  const [explained] = await fixture.rows(
    `explain (analyze, buffers, format json) ${AUTOSCALER_QUERY}`,
  );
  const { Plan: plan } = explained?.["QUERY PLAN"][0] ?? {};
  expect(plan["Shared Hit Blocks"] + plan["Shared Read Blocks"]).toBeLessThan(250);
});

test("the documented grants allow the autoscaler query but not reading payloads", async () => {
  const role = `keda_${fixture.name}`;
  const client = await fixture.pool.connect();
  try {
    await client.query(`begin; ${GRANTS.replaceAll("app_scaler", role)} set local role ${role}`);
    expect((await client.query(AUTOSCALER_QUERY)).rows).toEqual([{ slots: 0 }]);
    const payloadQuery = client.query("select payload from queue_jobs");
    await expect(payloadQuery).rejects.toMatchObject({ code: "42501" });
  } finally {
    await client.query("rollback");
    client.release();
  }
});
