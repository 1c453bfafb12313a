import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { admin } from "../fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Inserts a failed job for each error, most recent failure first, and returns their ids. */
async function insertFailed(
  errors: readonly (string | null)[],
  { queue = "default", name = "report" } = {},
): Promise<readonly number[]> {
  const rows = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, last_error)
     select $1, $2, '{}', 'failed', 'failed', now() - nth * interval '1 minute', error
     from unnest($3::text[]) with ordinality as given(error, nth) order by nth returning id::int as id`,
    [queue, name, errors],
  );
  return rows.map(({ id }) => id);
}

const listGroups = async (): Promise<readonly (readonly [number, string])[]> =>
  (await admin.listFailures(fixture.db)).groups.map(({ jobs, latest }) => [jobs, latest.lastError]);

describe("error grouping", () => {
  test.each<[string, readonly string[]]>([
    ["numbers", ["Error: no order 7", "Error: no order 81516"]],
    [
      "ids",
      [
        "Error: no user 3f2504e0-4f89-11d3-9a0c-0305e82c3301 here",
        "Error: no user 9b2d0b7c-1a2b-4c3d-8e9f-aabbccddeeff here",
      ],
    ],
    [
      "short ids of letters and digits",
      ["Error: req_8fA7x was declined", "Error: req_x0 was declined"],
    ],
    [
      "times",
      ["Error: late since 2026-12-01T08:00:00.123Z", "Error: late since 2027-01-31T23:59:59Z"],
    ],
    [
      "paths",
      [
        "ENOENT: no such file or directory, open '/var/uploads/ada/letter.pdf'",
        "ENOENT: no such file or directory, open '/var/uploads/bob/invoice.pdf'",
      ],
    ],
    [
      "Windows paths",
      ["Error: cannot open C:\\\\users\\\\ada.txt", "Error: cannot open D:\\\\bob.txt"],
    ],
    [
      "addresses",
      [
        "ECONNREFUSED: connect ECONNREFUSED 10.0.0.7:5432",
        "ECONNREFUSED: connect ECONNREFUSED 10.0.12.113:5432",
      ],
    ],
    ["email addresses", ["Error: ada@example.com bounced", "Error: bob@example.org bounced"]],
    ["URLs", ["TypeError: https://a.example/x?y=1 failed", "TypeError: https://b.example failed"]],
  ])("groups errors that differ only in %s", async (_, errors) => {
    await insertFailed(errors);
    expect(await listGroups()).toEqual([[errors.length, errors[0]]]);
  });

  test("groups truncated errors that start with ids of different lengths", async () => {
    const tail = " could not be delivered since nobody was there".repeat(20);
    await insertFailed(
      [`Error: 7${tail}`, `Error: ${"7".repeat(90)}${tail}`].map((text) => text.slice(0, 500)),
    );
    expect(await listGroups()).toHaveLength(1);
  });

  test.each<[string, readonly string[]]>([
    ["words", ["Error: no paper", "Error: no ink"]],
    [
      "status codes",
      [
        "ERR_BAD_REQUEST: Request failed with status code 404",
        "ERR_BAD_REQUEST: Request failed with status code 429",
      ],
    ],
    ["codes", ["23505: it is refused", "23503: was refused"]],
  ])("puts errors in separate groups if they differ in %s", async (_, errors) => {
    await insertFailed(errors);
    expect(await listGroups()).toEqual(errors.map((error) => [1, error]));
  });
});

test("a failure group reports its job count, job names, first failure time and latest job", async () => {
  const [latest = 0] = await insertFailed([
    "Error: no paper 1",
    "Error: no paper 2",
    "Error: no ink",
  ]);
  await insertFailed(["Error: no ink", "Error: no paper 3", null], {
    queue: "mails",
    name: "letter",
  });
  const { groups, count, isAtLeast } = await admin.listFailures(fixture.db);
  expect({ count, isAtLeast }).toEqual({ count: 3, isAtLeast: false });
  expect(groups.map(({ jobs, of }) => [jobs, of.map(({ name }) => name)])).toEqual([
    [2, ["letter", "report"]],
    [3, ["report", "letter"]],
    [1, ["letter"]],
  ]);
  const [, paper] = groups;
  expect(paper).toMatchObject({
    isAtLeast: false,
    latest: { id: latest, name: "report", lastError: "Error: no paper 1" },
  });
  expect(Number(paper?.latest.finishedAt) - Number(paper?.firstAt)).toBe(60_000);
});

test("filters failure groups by queue, job name and error", async () => {
  await insertFailed(["Error: no paper", "Error: no paper", "Error: no ink"]);
  await insertFailed(["Error: no paper"], { queue: "mails", name: "letter" });
  const count = async (filter: Parameters<typeof admin.listFailures>[1]) =>
    (await admin.listFailures(fixture.db, filter)).groups.map(({ jobs, isAtLeast }) => [
      jobs,
      isAtLeast,
    ]);
  expect(await count({ queue: "default" })).toEqual([
    [2, false],
    [1, false],
  ]);
  expect(await count({ name: "letter" })).toEqual([[1, false]]);
  expect(await count({ name: "letter", queue: "default" })).toEqual([]);
  expect(await count({ limit: 1 })).toHaveLength(1);
  const { groups } = await admin.listFailures(fixture.db);
  const ink = groups.find(({ latest }) => latest.lastError === "Error: no ink")?.error;
  expect(await count({ error: ink })).toEqual([[1, false]]);
  expect(await count({ error: "0" })).toEqual([]);
});

test("listJobs and listJobIds return the jobs of a failure group", async () => {
  const ids = await insertFailed(Array.from({ length: 12 }, (_, nth) => `Error: no paper ${nth}`));
  const letters = await insertFailed(["Error: no paper 99"], { queue: "mails", name: "letter" });
  await insertFailed(["Error: no ink"]);
  const { groups } = await admin.listFailures(fixture.db, { limit: 2 });
  const error = groups.find(({ jobs }) => jobs === 13)?.error ?? "";
  const listedIds: number[] = [];
  let after: string | undefined;
  do {
    const page = await admin.listJobs(fixture.db, { status: "failed", error, limit: 5, after });
    listedIds.push(...page.jobs.map(({ id }) => id));
    after = page.next ?? undefined;
  } while (after !== undefined);
  expect(listedIds.toSorted((a, b) => a - b)).toEqual([...ids, ...letters]);
  expect(new Set(listedIds).size).toBe(13);
  expect(await admin.listJobIds(fixture.db, { status: "failed", error })).toEqual([
    ...ids,
    ...letters,
  ]);
  expect(await admin.listJobIds(fixture.db, { status: "failed", error, name: "letter" })).toEqual(
    letters,
  );
  expect(await admin.listJobIds(fixture.db, { status: "failed", error, queue: "none" })).toEqual(
    [],
  );
});

test("requeueing a job removes it from its failure group", async () => {
  const [id = 0] = await insertFailed(["Error: no paper"]);
  await admin.requeue(fixture.db, id);
  expect(await admin.listFailures(fixture.db)).toEqual({ groups: [], count: 0, isAtLeast: false });
});

test("listFailures includes a job name with few failures even if another name has very many", async () => {
  await insertFailed(["Error: no ink", "Error: no ink"], { queue: "mails", name: "letter" });
  await insertFailed(Array.from({ length: 30 }, () => "Error: no paper"));
  const count = async (scanLimit: number) => {
    const { groups, isAtLeast } = await admin.listFailures(fixture.db, { scanLimit });
    return { groups: groups.map((group) => [group.jobs, group.isAtLeast]), isAtLeast };
  };
  expect(await count(10)).toEqual({
    groups: [
      [8, true],
      [2, true],
    ],
    isAtLeast: true,
  });
  expect(await count(32)).toEqual({
    groups: [
      [30, false],
      [2, false],
    ],
    isAtLeast: false,
  });
});

test("marks an error group's job count as a lower bound if not all failed jobs were scanned", async () => {
  await insertFailed([...Array.from({ length: 30 }, () => "Error: no paper"), "Error: no ink"]);
  await insertFailed(["Error: no ink"], { queue: "mails", name: "letter" });
  const countInkFailures = async (scanLimit: number) => {
    const { groups } = await admin.listFailures(fixture.db, { scanLimit });
    const ink = groups.find(({ latest }) => latest.lastError === "Error: no ink");
    const ids = await admin.listJobIds(fixture.db, { status: "failed", error: ink?.error ?? "" });
    return { told: ink?.jobs, isAtLeast: ink?.isAtLeast, changed: ids.length };
  };
  expect(await countInkFailures(10)).toEqual({ told: 1, isAtLeast: true, changed: 2 });
  expect(await countInkFailures(32)).toEqual({ told: 2, isAtLeast: false, changed: 2 });
});

test("combines the job name filter with the failure group filter", async () => {
  const ids = await insertFailed(["Error: no paper 1", "Error: no ink", "Error: no paper 2"]);
  const filter = { status: "failed", name: "report" } as const;
  const queryLists = async () => {
    const { groups } = await admin.listFailures(fixture.db, { name: "report" });
    const error = groups.find(({ jobs }) => jobs === 2)?.error ?? "";
    const listIds = async (more: { readonly error?: string | undefined }) =>
      (await admin.listJobs(fixture.db, { ...filter, ...more })).jobs.map(({ id }) => id);
    return [
      await listIds({}),
      await listIds({ error }),
      await admin.listJobIds(fixture.db, { ...filter, error }),
    ];
  };
  expect(await queryLists()).toEqual([ids, [ids[0], ids[2]], [ids[0], ids[2]]]);
  expect(
    (await admin.listFailures(fixture.db, { scanLimit: 2 })).groups.map(
      ({ isAtLeast }) => isAtLeast,
    ),
  ).toEqual([true, true]);
});

test.each<[string, () => Promise<unknown>, RegExp]>([
  [
    "a malformed error fingerprint",
    () => admin.listFailures(fixture.db, { error: "no paper" }),
    /error must be/,
  ],
  [
    "an error fingerprint that is too long",
    () => admin.listFailures(fixture.db, { error: "f".repeat(17) }),
    /error must be/,
  ],
  ["a limit of 0", () => admin.listFailures(fixture.db, { limit: 0 }), /limit must be/],
  [
    "a scanLimit above the maximum",
    () => admin.listFailures(fixture.db, { scanLimit: 1_000_001 }),
    /scanLimit must be/,
  ],
  ["an empty name", () => admin.listFailures(fixture.db, { name: "" }), /name must be/],
  [
    "an unknown option",
    () => admin.listFailures(fixture.db, { status: "failed" } as never),
    /unknown option/,
  ],
  [
    "an error filter on jobs that have not failed",
    () => admin.listJobs(fixture.db, { status: "queued", error: "1" }),
    /status must be "failed"/,
  ],
])("throws INVALID_OPTION for %s", async (_, call, expectedMessage) => {
  await expect(call()).rejects.toMatchObject({
    code: "INVALID_OPTION",
    message: expect.stringMatching(expectedMessage),
  });
});
