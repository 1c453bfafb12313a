/** Many other jobs hide neither a match nor a count. */
import { afterAll, afterEach, expect, onTestFinished, test, vi } from "vitest";
import { MAX_SCANNED_ROWS } from "../../src/admin/jobs/list-jobs-sql.js";
import { tagColumns } from "../../src/row/insert.js";
import { openFixture } from "../support/fixture.js";
import { browse, type PageResponse, REFRESH_HEADERS, resolveLink } from "./fixture.js";

const fixture = await openFixture();
const browser = browse(fixture, { showPayloads: true });
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const countRows = ({ body }: PageResponse): number => body.split('<tr id="job-').length - 1;

test("a search goes on after a recent match, and no refresh repeats it", async () => {
  for (const [name, count] of [
    ["mail", 51],
    ["report", MAX_SCANNED_ROWS],
    ["mail", 1],
  ])
    await fixture.rows(`insert into queue_jobs (queue, name, payload)
      select 'default', '${name}', '{"to":"${name}"}' from generate_series(1, ${count})`);
  const clock = vi.spyOn(performance, "now").mockReturnValue(performance.now());
  onTestFinished(() => clock.mockRestore());
  for (const path of ["/recent?where=to=mail", "/recent?name=mail"]) {
    const page = await browser.get(path);
    expect(countRows(page)).toBe(50);
    expect(page.body).toContain('data-live="0"');
    const next = String(/rel="next" href="([^"]*)"/.exec(page.body)?.[1]);
    expect(countRows(await browser.get(resolveLink(path, next)))).toBe(2);
    expect((await browser.get(path, REFRESH_HEADERS)).text).toContain("20,000 jobs searched");
  }
  for (const path of ["/jobs?where=to=mail", "/recent?tag=a=1&where=to=mail"])
    expect((await browser.get(path)).body).toContain('data-live="0"');
  expect((await browser.get("/recent?where=to=report")).body).toContain('data-live="2"');
});

const STATES = ["queued", "failed", "done", "cancelled"];

test.each(STATES)("a tenant's many %s jobs leave its other counts exact", async (crowded) => {
  const { tags, tag_hashes } = tagColumns("jsonb_build_object('tenant', 'acme')");
  for (const state of new Set([crowded, ...STATES]))
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, tags, tag_hashes, status, outcome, finished_at)
       select 'default', 'report', '{}', ${tags}, ${tag_hashes}, $1::text, nullif($1, 'queued'), case when $1 <> 'queued' then now() end
       from generate_series(1, $2::int)`,
      [state, state === crowded ? 2_001 : 7],
    );
  const { body } = await browser.get("/recent?tag=tenant=acme");
  for (const state of STATES)
    expect(new RegExp(`</i>${state} <span>([^<]*)`, "i").exec(body)?.[1], state).toBe(
      state === crowded ? "2,000+" : "7",
    );
});
