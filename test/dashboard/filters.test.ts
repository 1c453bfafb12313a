import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse, insertFinished, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test.each([
  "status=cancelled&name=+report%09&queue=default%C2%A0",
  "status=cancelled&name=+&id=+",
  "status=canceled",
  "status=Cancelled+",
])("normalizes whitespace, case and spelling in the query %s", async (query) => {
  await insertFinished(fixture, "failed", 1);
  const [id] = await insertFinished(fixture, "cancelled", 1);
  const { text, body } = await browse(fixture).get(`/jobs?${query}`);
  expect(text).toContain("Cancelled jobs");
  expect(body).toContain(`name="shown" value="${id}"`);
});

test("ignores spaces around a job id or schedule key", async () => {
  const [id] = await insertFinished(fixture, "failed", 1);
  expect((await browse(fixture).get(`/jobs?id=+%23${id}+`)).text).toContain(`report #${id} failed`);
  await fixture.db.transaction((tx) =>
    queue.schedule(tx, "report", null, { key: "ada", cron: "0 8 * * *" }),
  );
  expect((await browse(fixture).get("/schedules?key=ada+")).text).toContain("0 8 * * *");
});

test("rejects an unknown status or period, and changes no jobs", async () => {
  const [id = 0] = await insertFinished(fixture, "failed", 1);
  const browser = browse(fixture);
  expect(await browser.post("/jobs?status=aborted", { action: "requeue:all" })).toMatchObject({
    status: 400,
    text: expect.stringMatching(/status must be one of queued, .* got .*aborted/),
  });
  expect(await fixture.job(id)).toMatchObject({ status: "failed" });
  expect((await browser.get("?period=month")).text).toContain(
    "period must be one of hour, day, week",
  );
});

test.each([
  ["name=Report", "name:report", "name=report"],
  [
    "name=reprot&since=2020-01-01",
    "name:report",
    "name=report&amp;since=2020-01-01+00%3A00%3A00+UTC",
  ],
  ["name=mail&queue=Mails", "queue:mails name:mail", "queue=mails&amp;name=mail"],
])("the empty list %s suggests %s", async (query, text, link) => {
  const page = await browse(fixture).get(`/jobs?status=failed&${query}`);
  expect(page.text).toContain(`Did you mean status:failed ${text}`);
  expect(page.body).toContain(`/jobs?status=failed&amp;${link}"`);
});

test("links and bulk actions preserve a trailing space in a queue name", async () => {
  const target = await queue.enqueueNow(fixture.db, "mail", null, { queue: "mails " });
  const other = await queue.enqueueNow(fixture.db, "mail", null);
  const browser = browse(fixture);
  const [, link = ""] =
    /(\/jobs\?status=queued[^"]*queue=mails\+[^"]*)"/.exec((await browser.get()).body) ?? [];
  await browser.post(link.replaceAll("&amp;", "&"), { action: "cancel:all" });
  expect(await fixture.job(target.id)).toMatchObject({ status: "cancelled" });
  expect(await fixture.job(other.id)).toMatchObject({ status: "queued" });
});
