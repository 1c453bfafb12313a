import { createAdmin, type StateFilters } from "drizzle-queue/admin";
import fc from "fast-check";
import { afterAll, afterEach, expect, test } from "vitest";
import { tagColumns } from "../../../src/row/insert.js";
import { insertFinished, queue } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());
const { db } = fixture;
const admin = createAdmin({ queue });

const PAYLOADS = [
  '{"customer":{"id":42},"plan":"pro"}',
  '{"customer":{"id":"42"},"plan":"pro plus"}',
  '{"customer":{"id":420},"plan":"pro","items":[{"sku":"a"},{"sku":"b"}]}',
  '{"id":9007199254740993,"paid":true,"a.b":null}',
  '{"id":9007199254740992,"zip":"007"}',
  "42",
];
const minute = (index: number): Date => new Date(Date.UTC(2020, 0, 1, 2, index));

/** Inserts a failed job for each payload, enqueued one minute apart. */
async function insertJobs(tenant: string, payloads = PAYLOADS): Promise<readonly number[]> {
  const ids = await insertFinished(fixture, "failed", payloads.length);
  const { tags, tag_hashes } = tagColumns(`'{"tenant":"${tenant}"}'`);
  for (const [index, id] of ids.entries())
    await fixture.rows(
      `update queue_jobs set payload = $2::text::jsonb, created_at = $3, tags = ${tags}, tag_hashes = ${tag_hashes} where id = $1`,
      [id, payloads[index], minute(index).toISOString()],
    );
  return ids;
}

async function listPages(filter: object, after?: string): Promise<number[]> {
  const { jobs, next } = await admin.listJobs(db, { ...filter, status: "failed", limit: 1, after });
  return [...jobs.map(({ id }) => id), ...(next === null ? [] : await listPages(filter, next))];
}

test.each<[StateFilters, number[]]>([
  [{ payload: { customer: { id: 42 } } }, [0]],
  [{ payload: { items: [{ sku: "b" }] } }, [2]],
  [{ payload: 42 }, [5]],
  [{ payload: null }, []],
  [{ where: "customer.id=42" }, [0, 1]],
  [{ where: 'customer.id="42"' }, [1]],
  [{ where: " customer.id=42  plan=pro " }, [0]],
  [{ where: 'plan="pro plus"' }, [1]],
  [{ where: "items.sku=b" }, [2]],
  [{ where: "id=9007199254740993" }, [3]],
  [{ where: 'paid=true "a.b"=null' }, [3]],
  [{ where: "zip=007" }, [4]],
  [{ where: "missing=null" }, []],
  [{ enqueuedSince: minute(4) }, [4, 5]],
  [{ enqueuedUntil: minute(1) }, [0]],
  [{ enqueuedSince: minute(1), enqueuedUntil: minute(4), payload: { plan: "pro" } }, [2]],
])("%j lists and changes the jobs %j, and none of another tenant", async (filter, indexes) => {
  const ids = await insertJobs("acme");
  const expected = indexes.map((index) => ids[index]);
  for (const more of [{}, { name: "report" }, { name: "report", queue: "default" }])
    expect(await listPages({ ...filter, ...more })).toEqual(expected);
  expect(await admin.listJobIds(db, { status: "failed", ...filter })).toEqual(expected);
  await insertJobs("other");
  const byTenant = { tags: { tenant: "acme" } as never, ...filter };
  expect((await admin.findJobs(db, byTenant)).map(({ id }) => id)).toEqual(expected.toReversed());
  await admin.requeueMany(db, byTenant);
  expect(await admin.listJobIds(db, { status: "queued" })).toEqual(expected);
  expect(await admin.listJobIds(db, { status: "queued", ...filter })).toEqual(expected);
});

const cycle: Record<string, unknown> = {};
cycle["self"] = cycle;

test.each<StateFilters>([
  ...[undefined, {}, [], Number.NaN, 1n, new Date(0), "\0", cycle].map((id) => ({
    payload: { id },
  })),
  ...[
    "",
    " ",
    "a",
    "a=",
    "=1",
    "a!=1",
    "a==1",
    "a>=1",
    "a..b=1",
    "a[0]=1",
    "a=b c",
    "a='b'",
    'a="b',
    'a="\\u0000"',
  ].map((where) => ({ where })),
  { payload: {} },
  { enqueuedSince: new Date(Number.NaN) },
  { enqueuedSince: minute(1), enqueuedUntil: minute(1) },
])("rejects %o", async (filter) => {
  await expect(listPages(filter)).rejects.toMatchObject({
    code: "INVALID_OPTION",
    message: expect.stringContaining(`listJobs(): ${Object.keys(filter)[0]}`),
  });
});

const LARGE_FILTER_CASES = [
  ...["listJobs", "listJobIds"].map((method) => ({ method, filter: { status: "failed" } })),
  ...["findJobs", "countTaggedJobs", "cancelMany", "requeueMany", "runNowMany", "skipMany"].map(
    (method) => ({ method, filter: { tags: { tenant: "a" } } }),
  ),
];

test.each(LARGE_FILTER_CASES)(
  "$method refuses a large filter without reading its elements",
  async ({ method, filter }) => {
    let reads = 0;
    const ids = new Proxy(
      Array.from({ length: 200_000 }, () => 1),
      {
        get(target, key) {
          if (key === "0") reads += 1;
          return Reflect.get(target, key);
        },
      },
    );
    for (const large of [{ payload: ids }, { payload: { ids } }, { where: ids }])
      await expect(Reflect.get(admin, method)(db, { ...filter, ...large })).rejects.toMatchObject({
        code: "INVALID_OPTION",
        message: expect.stringContaining(`${method}(): ${Object.keys(large)[0]}`),
      });
    expect(reads).toBe(0);
  },
);

test("a filter at the size limit is accepted", async () => {
  expect(await listPages({ payload: Array.from({ length: 1_999 }, () => 1) })).toEqual([]);
});

test("a list of ids that is too long to copy ignores later changes", async () => {
  const [id = 0] = await insertJobs("a", ["1"]);
  const ids = Array.from({ length: 100_001 }, () => id);
  const results = admin.requeueMany(db, ids);
  ids.fill(id + 1);
  expect((await results).at(-1)).toMatchObject({ id, answer: "requeued" });
});

test("a cursor belongs to its payload filter, and does not reveal it", async () => {
  await insertJobs("acme");
  const { next } = await admin.listJobs(db, { status: "failed", where: "plan=pro", limit: 1 });
  expect(next).not.toContain("plan");
  await expect(listPages({ where: "plan=free" }, String(next))).rejects.toThrow("after must be");
});

const unit = fc.constantFrom(...("a01-.=\"\\' $@|)?\n\u0001é😀".match(/./gsu) ?? []));

test("any quoted field and value find their job, and no similar one", async () => {
  const text = fc.string({ unit });
  const pairs = fc.sample(fc.tuple(text, text), 40);
  const payloads = pairs.map(([key, value]) => JSON.stringify({ [key]: value }));
  const ids = await insertJobs("acme", payloads);
  for (const [index, pair] of pairs.entries()) {
    const where = pair.map((part) => JSON.stringify(part)).join("=");
    expect(await admin.listJobIds(db, { status: "failed", where })).toEqual(
      ids.filter((_, other) => payloads[other] === payloads[index]),
    );
  }
});

test("arbitrary text is refused or matches nothing, and never causes a database error", async () => {
  await insertJobs("acme");
  const text = fc.string({ unit, minLength: 1, maxLength: 3 });
  const property = fc.asyncProperty(text, text, async (field, value) => {
    const outcome = await admin
      .listJobIds(db, { status: "failed", where: `${field}=${value}` })
      .catch((error: unknown) => Reflect.get(Object(error), "code"));
    expect([[], "INVALID_OPTION"]).toContainEqual(outcome);
  });
  await fc.assert(property, { numRuns: 300 });
});

test("a role that may read neither payloads nor tags can group failures", async () => {
  const ids = await insertJobs("acme");
  await db.transaction(async (tx) => {
    await tx.execute(
      "grant select (id, queue, name, outcome, finished_at, last_error) on queue_jobs to pg_monitor; set local role pg_monitor",
    );
    expect((await admin.listFailures(tx)).groups).toMatchObject([{ jobs: ids.length }]);
  });
});

test("a role that may not read payloads can list ids by other filters", async () => {
  const ids = await insertJobs("acme");
  const role = `no_payloads_${crypto.randomUUID().slice(0, 8)}`;
  const columns = await fixture.rows<{ name: string }>(
    "select column_name as name from information_schema.columns where table_name = 'queue_jobs' and column_name <> 'payload'",
  );
  const names = columns.map(({ name }) => name).join();
  await db.transaction(async (tx) => {
    await tx.execute(
      `create role ${role}; grant select (${names}) on queue_jobs to ${role}; set local role ${role}`,
    );
    expect(await admin.listJobIds(tx, { status: "failed" })).toEqual(ids);
    await tx.execute(`reset role; drop owned by ${role}; drop role ${role}`);
  });
});
