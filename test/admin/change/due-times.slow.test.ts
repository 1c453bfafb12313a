import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { runCommand } from "../../cli/command-line.js";
import { browse, queue } from "../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

async function insert(dueAt: string, waitsFor: string | null = null): Promise<number> {
  const [row] = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, available_at, unshifted_at, waits_for)
     values ('default', 'report', '{}', ${dueAt}, ${dueAt}, $1) returning id::int`,
    [waitsFor],
  );
  return row?.id ?? 0;
}

async function getCliOutput(...args: string[]): Promise<string> {
  const { output, errors } = await runCommand(args, { databaseUrl: fixture.url });
  expect(errors).toBe("");
  return output.replaceAll(/\s+/g, " ");
}

async function getPageText(path: string): Promise<string> {
  const { status, text } = await browse(fixture).get(path);
  expect(status).toBe(200);
  return text;
}

test("sorts and displays far-future and infinite due times correctly", async () => {
  const times = ["-infinity", "2120-01-01Z", "2520-01-01Z", "9999-01-01Z", "infinity", "infinity"];
  const ids: number[] = [];
  for (const time of times) ids.push(await insert(`'${time.replace("Z", " 00:00Z")}'`));
  const listed: [id: number, year: number][] = [];
  let after: string | undefined;
  do {
    const { jobs, next } = await admin.listJobs(fixture.db, { status: "queued", limit: 1, after });
    for (const { id, availableAt } of jobs) listed.push([id, availableAt.getUTCFullYear()]);
    after = next ?? undefined;
  } while (after !== undefined);
  const years = [-271_821, 2120, 2520, 9999, 275_760, 275_760];
  expect(listed).toEqual(ids.map((id, nth) => [id, years[nth]]));
  expect(await admin.countJobs(fixture.db)).toMatchObject([{ due: 1, scheduled: 5 }]);
  const outputs = [await getCliOutput("status"), await getCliOutput("jobs"), await getPageText("")];
  outputs.push(await getPageText("/jobs?status=queued"));
  for (const id of ids) outputs.push(await getPageText(`/jobs/${id}`));
  expect(outputs.join("\n")).not.toMatch(/NaN|Invalid Date|Infinity|27[15]\d{3}-/);
  expect(await getPageText(`/jobs/${ids[1]}`)).toMatch(/Due 2120-01-01 00:00:00 UTC in \d+ years/);
});

test("the admin API, CLI and dashboard show that a job is waiting for a message, even if it has no timeout", async () => {
  const [waitsFor, text] = ["message", "a message"];
  const id = await insert("'infinity'", waitsFor);
  expect(await admin.getJob(fixture.db, id)).toMatchObject({ waitsFor });
  expect((await admin.explainJob(fixture.db, id))?.[0]?.text).toContain(`Waiting for ${text}`);
  expect(await getCliOutput("job", String(id))).toMatch(
    new RegExp(`UTC \\(.*?\\) waits for ${text}`),
  );
  expect(await getCliOutput("jobs")).toMatch(new RegExp(`waits for last error .* ${waitsFor}`));
  expect(await getPageText(`/jobs/${id}`)).toContain(`Waits for ${text}`);
  expect(await getPageText("/jobs?status=queued")).toContain(`0 of 10 ${waitsFor}`);
});

test("a job's waitsFor field, which names what it is waiting for, is null once it is due or finished", async () => {
  const due = await insert("now()", "retry");
  const cancelled = await insert("'infinity'", "message");
  await admin.cancel(fixture.db, cancelled);
  expect(await admin.getJob(fixture.db, due)).toMatchObject({ waitsFor: null });
  expect(await admin.getJob(fixture.db, cancelled)).toMatchObject({ waitsFor: null });
});
