import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const insertFailed = (count: number, error: string, name = "report") =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, last_error)
     select 'default', $3, '{}', 'failed', 'failed', now() - n * interval '1 minute', $2 || n
     from generate_series(1, $1::int) as n`,
    [count, error, name],
  );
const listFailedNames = async (): Promise<readonly string[]> =>
  (
    await fixture.rows<{ name: string }>(
      "select distinct name from queue_jobs where status = 'failed' order by name",
    )
  ).map(({ name }) => name);

/** Returns the fields of the form whose button has the given label. */
function getFormFields(body: string, text: string): Readonly<Record<string, string>> {
  const [form = ""] =
    body.match(new RegExp(`<form [^>]*>(?:(?!</form>).)*>${text}</button>`, "s")) ?? [];
  const fields = [...form.matchAll(/name="([^"]*)" value="([^"]*)"/g)];
  return Object.fromEntries(fields.map(([, name, value]) => [name, value]));
}

describe.each(["", "/jobs?status=failed"])("failure groups at %j", (path) => {
  test("a failure group's button shows its job count, and requeues exactly those jobs", async () => {
    await insertFailed(12, "Error: no paper for order ");
    await insertFailed(3, "Error: no ink for order ", "letter");
    const browser = browse(fixture);
    const { body, text } = await browser.get(path);
    expect(text).toMatch(/Error: no paper for order 1 report #\d+ .* 12 Requeue 12/);
    expect(text).toMatch(/Error: no ink for order 1 letter #\d+ .* 3 Requeue 3/);
    const preview = await browser.post(path, getFormFields(body, "Requeue 12"));
    const response = await browser.post(path, getFormFields(preview.body, "Requeue 12 jobs"));
    expect(response.text).toMatch(/^12 requeued\./);
    expect(response.text).toContain("Requeue 3");
    expect(await listFailedNames()).toEqual(["letter"]);
  });
});

test("a failure group links to its jobs, and its requeue button respects the name filter", async () => {
  await insertFailed(4, "Error: no paper for order ");
  await insertFailed(2, "Error: no paper for order ", "letter");
  const browser = browse(fixture);
  const filtered = await browser.get("/jobs?status=failed&name=letter");
  expect(filtered.text).toContain("Requeue 2");
  const group =
    /class="error" href="[^"]*(\/jobs[^"]*)"/.exec((await browser.get()).body)?.[1] ?? "";
  const page = await browser.get(group.replaceAll("&amp;", "&"));
  expect(page.text).toContain("Requeue 6");
  expect(page.text).toContain("All 6 shown: Requeue");
  const preview = await browser.post("/jobs", getFormFields(filtered.body, "Requeue 2"));
  await browser.post("/jobs", getFormFields(preview.body, "Requeue 2 jobs"));
  expect(await listFailedNames()).toEqual(["report"]);
});

test("the Count all link replaces an error's approximate job count (10,000+) with the exact number", async () => {
  await insertFailed(10_050, "Error: no paper for order ");
  const browser = browse(fixture);
  const { body, text } = await browser.get();
  expect(text).toMatch(/10,000\+ Count all/);
  const path = /href="[^"]*(\/jobs[^"]*)">Count all</.exec(body)?.[1] ?? "";
  expect((await browser.get(path.replaceAll("&amp;", "&"))).text).toContain("Requeue 10,050");
});

test("among many failed jobs, a rare error links to a list filtered by its queue and job name", async () => {
  await insertFailed(10_050, "Error: no paper for order ");
  await insertFailed(5, "Error: no ink for order ", "letter");
  await insertFailed(2, "Error: no stamp for order ", "letter");
  const browser = browse(fixture);
  const path =
    /href="[^"]*(\/jobs[^"]*)">Error: no ink/.exec((await browser.get()).body)?.[1] ?? "";
  expect(path).toContain("name=letter");
  const { text } = await browser.get(path.replaceAll("&amp;", "&"));
  expect(text).toContain("Requeue 5");
  expect(text).toContain("All 5 shown");
});

test.each<[string, Readonly<Record<string, string>>]>([
  ["without an error fingerprint", {}],
  ["with a malformed error fingerprint", { error: "no paper" }],
])("rejects a request to requeue a failure group %s", async (_, fields) => {
  await insertFailed(2, "Error: no paper");
  const response = await browse(fixture).post("", { action: "requeue:alike", ...fields });
  expect(response).toMatchObject({ status: 400, text: expect.stringContaining("error must be") });
  expect(await listFailedNames()).toEqual(["report"]);
});
