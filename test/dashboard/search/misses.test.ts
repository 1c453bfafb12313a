/** What a search offers when it finds nothing, and what it refuses. */

import fc from "fast-check";
import { afterAll, beforeAll, expect, test } from "vitest";
import { runInProcess } from "../../cli/in-process.js";
import { openFixture } from "../../support/fixture.js";
import { SEED } from "../../support/seed.js";
import { browse, type PageResponse, resolveLink } from "../fixture.js";
import * as results from "./results.js";
import { readChips, readIds, searchPath, toText } from "./results.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const [REPORT, MAIL, CANCELLED, RETRY] = [1, 2, 3, 288_246];
beforeAll(() =>
  fixture.rows(
    `insert into queue_jobs (id, queue, name, payload, idempotency_key, status, outcome, finished_at, available_at, waits_for, last_error)
     overriding system value values
     (${REPORT}, 'default', 'report', '{"status":"done"}', 'ORD-1060', 'failed', 'failed', '2020-01-01 16:00Z', now(), null, 'no paper'),
     (${MAIL}, 'mails', 'mail', '{"to":"pat@example.com"}', 'Done', 'failed', 'failed', '2020-01-01 17:00Z', now(), null, 'no route'),
     (${CANCELLED}, 'default', 'report', '{}', '1,000', 'cancelled', 'cancelled', '2019-01-01', now(), null, null),
     (${RETRY}, 'default', 'report', '{}', null, 'queued', null, null, now() + interval '1 day', 'retry', 'no ink')`,
  ),
);

const browser = browse(fixture, { showPayloads: true });
const open = (path: string) => results.open(browser, path);
const sorted = (ids: readonly number[]): number[] => ids.toSorted((a, b) => a - b);
const readOffers = ({ body }: PageResponse): string[] =>
  (/class="notice">Did you mean.*/.exec(body)?.[0].match(/(?<=href=")[^"]*/g) ?? []).map((href) =>
    resolveLink("/search", href.replaceAll("&#39;", "'")),
  );

test.each([
  ["Failed", "status:failed", [REPORT, MAIL]],
  ["retrying", "status:queued retrying:true", [RETRY]],
  ["status: failed", "status:failed", [REPORT, MAIL]],
  ["Mail", "name:mail", [MAIL]],
  [
    "failed mails since:2020-01-01",
    'status:failed queue:mails since:"2020-01-01 00:00:00 UTC"',
    [MAIL],
  ],
  ["name:Mail", "name:mail", [MAIL]],
  ["name:mial status:failed", "status:failed name:mail", [MAIL]],
  ["queue:mail", "queue:mails", [MAIL]],
])("%s offers the list %s", async (text, chips, ids) => {
  const offers = readOffers(await open(searchPath(text)));
  expect(offers).toHaveLength(1);
  const list = await open(String(offers[0]));
  expect([readChips(list).join(" "), sorted(readIds(list))]).toEqual([chips, ids]);
});

test.each([
  ["Done", [MAIL]],
  ["failed", [REPORT, MAIL]],
  ["status: failed", [REPORT, MAIL]],
  ["Name mail", [MAIL]],
  ["Queue mails", [MAIL]],
  ["failed mail", [MAIL]],
  ["status:failed key name", []],
  ...['"ORD-1060"', "'ORD-1060'", "“ORD-1060”", "`ORD-1060`", "key:ORD-1060"].map(
    (text): [string, number[]] => [text, [REPORT]],
  ),
  ['"288246"', [RETRY]],
  ["Job 288246", [RETRY]],
  ["mail #288246", []],
  ["no paper", [REPORT]],
  ["paper no", [REPORT]],
  ["error:paper", [REPORT]],
  ["2 1", [REPORT, MAIL]],
  ["id:2", [MAIL]],
  ['"paper no"', []],
  ["no pap", []],
  ["1,000", [CANCELLED]],
  ["status=paid", []],
  ["State:Canceled", [CANCELLED]],
  ["until:2020-01-01 15:00", [CANCELLED]],
  ["since:2h ago", [RETRY]],
  ["since:2020-01-01 17:40 +01:00", [MAIL, RETRY]],
  ["since:2020-01-01 16:40, until:17:10 status:failed", [MAIL]],
  ["phase:scheduled", [RETRY]],
])("%s finds %j", async (text, ids) => {
  const found = sorted(await results.search(browser, text));
  // The payload of the report has the word "done".
  expect(found).toEqual(text === "Done" ? [REPORT, ...ids] : ids);
});

test.each([
  ["status:paid", "status must be one of"],
  ["since:launch", "since must be"],
  ["since:8:00 pm", "since must be"],
  ['name:""', "needs a value"],
  ["status:failed status:done", "Remove status:failed or status:done"],
  ["tenant:a tag:b=1", "Remove tenant:a or tag:b=1"],
  ["status:done phase:due", "status must be"],
])("%s is refused, keeps its text, and can be searched for as it is", async (text, reason) => {
  const page = await open(searchPath(text));
  expect([page.status, page.text]).toEqual([400, expect.stringContaining(reason)]);
  expect(toText(/name="q" value="([^"]*)"/.exec(page.body)?.[1] ?? "")).toBe(`${text} `);
  await fixture.rows(`update queue_jobs set idempotency_key = $1 where id = ${RETRY}`, [text]);
  const href = /href="([^"]*)">Search for it as text/.exec(page.body)?.[1] ?? "";
  expect(readIds(await open(resolveLink("/search", href)))).toEqual([RETRY]);
});

test("a search says that its filters may have excluded a job", async () => {
  expect((await open(searchPath("status:done 1"))).text).toContain("No job that passes these");
});

test("a key that looks like a filter is one link away from the empty list", async () => {
  await fixture.rows(`update queue_jobs set idempotency_key = 'queue:7' where id = ${RETRY}`);
  const href = /href="([^"]*)">Search for it as text/.exec((await open("/search?q=queue:7")).body);
  expect(readIds(await open(resolveLink("/search", href?.[1] ?? "")))).toEqual([RETRY]);
});

test.each(["/schedules", "/jobs"])("the search of %s suggests states and names", async (path) => {
  const { body } = await open(path);
  expect(body).toMatch(/name="q"[^>]* list="suggestions"/);
  expect(/id="suggestions">.*/.exec(body)?.[0].match(/(?<=value=")[\w:]+/g)).toEqual(
    expect.arrayContaining(["status:failed", "retrying:true", "name:mail", "queue:mails"]),
  );
});

test.each(["status", "jobs --status queued"])(
  "%s prints an id that can be pasted",
  async (line) => {
    expect((await runInProcess(line.split(" "), fixture.url)).output).toContain(String(RETRY));
  },
);

test("no search fails, and no offer is refused", () => {
  const word = fc.oneof(
    fc.constantFrom("failed", "retrying", "mail", "mails", "Done", "2", "status=done", "tenant:a"),
    fc.constantFrom(
      "retrying:false",
      "phase:lost",
      "limitKey:a",
      "payload.a=1",
      "error:0123456789ab",
      "tag:a",
    ),
    fc.string({ unit: fc.constantFrom(...Array.from("a1 ,.:=\"'\\<[{(%…😀")), maxLength: 5 }),
  );
  return fc.assert(
    fc.asyncProperty(fc.array(word, { minLength: 1, maxLength: 3 }), async (words) => {
      const path = searchPath(words.join(" "));
      const page = await open(path);
      expect([200, 400]).toContain(page.status);
      expect([200, 400]).toContain((await open(`${path}&mentions=newest`)).status);
      for (const offer of readOffers(page)) expect((await open(offer)).status).toBe(200);
    }),
    { numRuns: 40, seed: SEED },
  );
});
