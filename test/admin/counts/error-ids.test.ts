import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin, type QueueAdmin } from "drizzle-queue/admin";
import fc from "fast-check";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { ERROR_FINGERPRINT_SQL } from "../../../src/row/error-fingerprint.js";
import { tagColumns } from "../../../src/row/insert.js";
import { runInProcess } from "../../cli/in-process.js";
import { importRelease, PREVIOUS_VERSION } from "../../compatibility/releases.js";
import { browse, hiddenFields } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const report = defineJob({ payload: z.unknown(), tags: () => ({ tenant: "acme" }) });
const admin = createAdmin({ queue: createQueue({ jobs: { report } }) });
const release = await importRelease(PREVIOUS_VERSION);
const released = release.admin.createAdmin({ queue: release.queue.createQueue({ jobs: {} }) });

const FAILED = { status: "'failed'", outcome: "'failed'", finished_at: "now()" };
const RETRYING = { waits_for: "'retry'", available_at: "now() + interval '1 day'" };
const tags = { tenant: "acme" };

/** Inserts a failed and a retrying job for each error. */
async function insert(errors: readonly (string | null)[]): Promise<void> {
  for (const state of [FAILED, RETRYING]) {
    const columns = { ...state, ...tagColumns(`'${JSON.stringify(tags)}'::jsonb`) };
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, attempts, last_error, ${Object.keys(columns).join()})
       select 'default', 'report', '{}', 1, error, ${Object.values(columns).join()} from unnest($1::text[]) as error`,
      [errors],
    );
  }
}

const listGroups = async (by: Pick<QueueAdmin, "listFailures"> = admin) =>
  (await by.listFailures(db, { limit: 1_000 })).groups;

/** The jobs that an id selects. Fails unless all lists and counts agree on them. */
async function select(error: string): Promise<readonly number[]> {
  const ids = await admin.listJobIds(db, { status: "failed", error });
  const toErrors = (jobs: readonly { readonly lastError: string | null }[]) =>
    jobs.map(({ lastError }) => String(lastError)).toSorted();
  const failed = toErrors((await admin.listJobs(db, { status: "failed", error })).jobs);
  expect(failed).toHaveLength(ids.length);
  for (const state of [{ status: "failed" }, { status: "queued", retrying: true }] as const) {
    const filter = { ...state, error };
    expect(toErrors((await admin.listJobs(db, filter)).jobs)).toEqual(failed);
    expect(toErrors(await admin.findJobs(db, { ...filter, tags }))).toEqual(failed);
    expect((await admin.countTaggedJobs(db, { ...filter, tags }))[state.status]).toBe(ids.length);
  }
  expect((await admin.listFailures(db, { error })).groups).toMatchObject([
    { error, jobs: ids.length },
  ]);
  return ids;
}

test.each([
  [2, "Error: Webhook failed: 410", "Error: Webhook failed: 503"],
  [2, "Error: Webhook failed: 410", "Error: Webhook failed: 8812"],
  [2, "Error: Webhook failed: 410", "Error: Webhook failed: 1410"],
  [2, "Error: Webhook failed: 410", "Error: Webhook failed: ORD-410"],
  [2, "Error: Webhook failed (410)", "Error: Webhook failed (503)"],
  [2, "Error: The CRM responded with 429.", "Error: The CRM responded with 500."],
  [2, "Error: Upstream returned 502", "Error: Upstream returned 404"],
  [2, "Error: Bad reply. Status: 401", "Error: Bad reply. Status: 403"],
  [2, "HttpError: 404", "HttpError: 503"],
  [2, 'Error: Webhook failed: 410 (in step "a")', 'Error: Webhook failed: 503 (in step "a")'],
  [1, 'Error: Webhook failed: 410 (in step "a")', "Error: Webhook failed: 410"],
  [1, "Error: Webhook failed: 8812", "Error: Webhook failed: 457"],
  [1, "Error: Webhook 7 failed: 410", "Error: Webhook 503 failed: 410"],
  [1, "Error: No such order: 404", "Error: No such order: 8812"],
  [1, "Error: No such order: 404", "Error: No such order: 503"],
  [1, "Error: No customer with 404", "Error: No customer with 503"],
  [1, "Error: Import failed: 500 rows", "Error: Import failed: 404 rows"],
])("there are %i groups for %j and %j", async (count, ...errors) => {
  await insert(errors);
  expect(await listGroups()).toHaveLength(count);
});

test.each([
  ["TypeError: fetch failed"],
  ["Error: Webhook failed: gone"],
  ["Error: Webhook failed: 410"],
  ["Error: No such order: 404"],
  ["Error: Request failed with status code 404"],
  ["Error: HTTP 500, and the retry failed: 503"],
  [`Error: ${"long ".repeat(50)}failed: 503`],
  [""],
  [null],
])(`%j has the id that ${PREVIOUS_VERSION} gave it`, async (error) => {
  await insert([error]);
  expect(await listGroups()).toEqual(await listGroups(released));
});

const message = fc
  .tuple(
    fc.constantFrom("", "", "", "HTTP 500 ", `${"x".repeat(191)} `),
    fc.constantFrom("failed:", "failed:", "order:", "status"),
    fc.constantFrom("", " ", " 410", " 503", " 503.", " 8812", " a/b", " (410)", " (7)", " ()"),
    fc.constantFrom("", "", "", "", " ", " rows", ' (in step "503")'),
  )
  .map((parts) => parts.join(""));

test(`the groups partition the jobs, and the ids of ${PREVIOUS_VERSION} select what they did`, async () => {
  const check = async (errors: readonly (string | null)[]): Promise<void> => {
    await fixture.clear();
    await insert(errors);
    const selected: number[] = [];
    for (const { error, jobs, latest } of await listGroups()) {
      const ids = await select(error);
      expect([ids.length, ids.includes(latest.id)]).toEqual([jobs, true]);
      selected.push(...ids);
    }
    const all = await admin.listJobIds(db, { status: "failed" });
    expect(selected.toSorted((a, b) => a - b)).toEqual(all);
    for (const { error } of await listGroups(released))
      expect(await select(error)).toEqual(
        await released.listJobIds(db, { status: "failed", error }),
      );
  };
  const errors = fc.array(fc.option(message, { freq: 50 }), { minLength: 30, maxLength: 30 });
  await fc.assert(fc.asyncProperty(errors, check), { numRuns: 2, endOnFailure: true });
});

const PEOPLE = Array.from("ABCDEFGHIJKL", (letter) => `${letter}va ${letter}an`);
const CONTACTS = PEOPLE.map((name) => `FailJob: Contact ${name} has no email address`);
const ROWS = Array.from({ length: 120 }, (_, nth) => `Error: Import of row failed: ${395 + nth}`);

const partsOfPatterns = fc.tuple(
  fc.constantFrom("Error: ", "Error: ", "Error: Contact ", "Error: No user ", "Error: To a.com, "),
  fc.constantFrom(...PEOPLE, "Bad Gateway", "EPIPE", '"x y"', "\u0001", "ivo", ""),
  fc.constantFrom("", " failed: 410", " failed: 503", " failed: 8812", " in Drive"),
);

test(`patterns partition the jobs too, and the ids of ${PREVIOUS_VERSION} select what they did`, async () => {
  const check = async (parts: readonly (readonly string[])[]): Promise<void> => {
    await fixture.clear();
    const crowd = parts
      .slice(0, 3)
      .flatMap(([start, , end]) => PEOPLE.map((name) => start + name + end));
    await insert([...crowd, ...parts.map((each) => each.join(""))]);
    const selected: number[] = [];
    const groups = await listGroups();
    for (const { error, jobs } of groups) {
      const ids = await admin.listJobIds(db, { status: "failed", error });
      expect(ids).toHaveLength(jobs);
      selected.push(...ids);
    }
    expect(selected.toSorted((a, b) => a - b)).toEqual(
      await admin.listJobIds(db, { status: "failed" }),
    );
    expect(groups).toEqual(await listGroups(released));
    // A script may hold the id that an error had before a pattern merged it with others.
    const unmerged = await fixture.rows<{ error: string; jobs: number }>(
      `select to_hex(${ERROR_FINGERPRINT_SQL}) as error, count(*)::int as jobs from queue_jobs
       where status = 'failed' group by 1 order by jobs desc, max(id) desc`,
    );
    expect(groups.length).toBeLessThan(unmerged.length);
    for (const { error, jobs } of unmerged.slice(-5))
      expect(await admin.listJobIds(db, { status: "failed", error })).toHaveLength(jobs);
  };
  const errors = fc.array(partsOfPatterns, { minLength: 40, maxLength: 40 });
  await fc.assert(fc.asyncProperty(errors, check), { numRuns: 3, seed: 14, endOnFailure: true });
});

test.each([
  ["names", CONTACTS],
  ["numbers", ROWS.filter((_, nth) => nth % 3 === 0)],
])("every view has one group for %s, and acts on no other", async (_, errors) => {
  const others = ["FailJob: Contact Ava Aan has no phone", "Error: Webhook failed: 410"];
  await insert([...errors, ...others]);
  const error = (await listGroups()).find(({ jobs }) => jobs === errors.length)?.error ?? "none";
  expect(await select(error)).toHaveLength(errors.length);
  for (const flags of [[], ["--retrying"]]) {
    const { groups } = JSON.parse(
      (await runInProcess(["failures", "--json", ...flags], fixture.url)).output,
    );
    expect(groups).toHaveLength(3);
    expect(groups).toContainEqual(expect.objectContaining({ error, jobs: errors.length }));
  }
  const browser = browse(fixture);
  const link = new RegExp(`error=${error}[^"]*">${errors.length}<`, "g");
  expect((await browser.get()).body.match(link)).toHaveLength(2);
  for (const list of ["status=failed", "retrying=true&groups=0"])
    for (const tag of ["", "&tag=tenant=acme"])
      expect((await browser.get(`/jobs?${list}${tag}`)).body).toMatch(link);
  const fields = hiddenFields(await browser.get(), `Requeue ${errors.length}<`);
  const preview = await browser.post("", { ...fields, action: "requeue:alike" });
  expect(preview.text).toContain(`Requeue ${errors.length} jobs`);
  await runInProcess(["delete", "--error", error, "--yes"], fixture.url);
  expect(await listFailedErrors()).toEqual(others.toSorted());
});

const WEBHOOKS = ["410", "410", "410", "503", "503", "8812"].map((end) => `Webhook failed: ${end}`);
const listFailedErrors = async () =>
  (await admin.listJobs(db, { status: "failed" })).jobs
    .map(({ lastError }) => String(lastError))
    .toSorted();

test.each([
  ["410", 3],
  ["503", 2],
  ["8812", 1],
])("the button and the id of the ending %s act on no other", async (ending, count) => {
  await insert(WEBHOOKS);
  const others = WEBHOOKS.filter((each) => !each.endsWith(ending));
  const browser = browse(fixture);
  const fields = hiddenFields(await browser.get(), `Requeue ${count}<`);
  const preview = await browser.post("", { ...fields, action: "requeue:alike" });
  expect(preview.text).toContain(`Requeue ${count} job`);
  const error = fields["error"] ?? "";
  await runInProcess(["cancel", "--retrying", "--error", error, "--yes"], fixture.url);
  await runInProcess(["delete", "--error", error, "--yes"], fixture.url);
  expect(await listFailedErrors()).toEqual(others);
  expect(await admin.listJobIds(db, { status: "cancelled" })).toHaveLength(count);
});
