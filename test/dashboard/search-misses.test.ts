/** What a search offers when it finds nothing, and that it finds what the last release found. */

import fc from "fast-check";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../cli/in-process.js";
import { importRelease, PREVIOUS_VERSION } from "../compatibility/releases.js";
import { openFixture } from "../support/fixture.js";
import { SEED } from "../support/seed.js";
import { BASE_PATH, browse, type PageResponse, readResponse, resolveLink } from "./fixture.js";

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

type Get = (path: string) => Promise<PageResponse>;
const current =
  (showPayloads: boolean): Get =>
  (path) =>
    browse(fixture, { showPayloads }).get(path);

async function open(path: string, get: Get = current(true)): Promise<PageResponse> {
  const page = await get(path);
  const location = page.headers.get("location");
  return location === null ? page : open(resolveLink(path, location), get);
}

const readIds = ({ body }: PageResponse): number[] =>
  (body.match(/(?<=<tr id="job-)\d+/g) ?? []).map(Number).toSorted((a, b) => a - b);
const readOffers = ({ body }: PageResponse): string[] =>
  (/class="notice">Did you mean.*/.exec(body)?.[0].match(/(?<=href=")[^"]*/g) ?? []).map((href) =>
    resolveLink("/search", href.replaceAll("&#39;", "'")),
  );

const SPELLINGS: readonly (readonly [texts: string[], ids: number[]])[] = [
  [
    ["Failed", "FAILED", "faield", "status=failed", "State=Failed", "status: failed", "is:failed"],
    [REPORT, MAIL],
  ],
  [["canceled", 'status="cancelled"', "until:2020-01-01 15:00"], [CANCELLED]],
  [
    ["Retrying", "status:retrying", "retrying=true", "Scheduled", "since=2h", "since:2 h ago"],
    [RETRY],
  ],
  [
    ["Mail", "name=mail", "name:Mail", "queue=Mails", "Failed mails", "to = pat@example.com"],
    [MAIL],
  ],
  [["name:mial", "queue:mail", "nmae:mail"], [MAIL]],
  [["288,246", "#288,246", "288.246", "288 246", "id=288246"], [RETRY]],
  [
    ["since:2020-01-01 16:40", "since=2020-01-01 16:40:00 UTC", "since:2020-01-01 17:40 +01:00"],
    [MAIL, RETRY],
  ],
  [["since:2020-01-01 16:40, until:2020-01-01 17:10 failed"], [MAIL]],
];

test.each(SPELLINGS.flatMap(([texts, ids]) => texts.map((text) => [text, ids] as const)))(
  "%s finds nothing, and links to the reading that does",
  async (text, ids) => {
    for (const path of ["/search", "/recent"]) {
      const miss = await open(`${path}?q=${encodeURIComponent(text)}`);
      expect(readIds(miss)).toEqual([]);
      expect(readOffers(miss)).toHaveLength(1);
      expect(readIds(await open(String(readOffers(miss)[0])))).toEqual(ids);
    }
  },
);

test.each([
  ["status=done&name=mail&q=Failed", true],
  ["status=done&where=to=pat@example.com&q=status=failed", true],
  ["status=done&name=mail&q=status=failed", false],
])("the offer after %s keeps the list's other filters (payloads: %s)", async (query, isShown) => {
  const [offer] = readOffers(await open(`/jobs?${query}`, current(isShown)));
  expect(readIds(await open(String(offer), current(isShown)))).toEqual([MAIL]);
});

test.each([
  ["/search?q=Done", [MAIL]],
  ["/recent?q='failed'", [REPORT, MAIL]],
  ...['"ORD-1060"', "'ORD-1060'", "“ORD-1060”", "`ORD-1060`", "key:ORD-1060"].map(
    (text): [string, number[]] => [`/search?q=${text}`, [REPORT]],
  ),
  ['/search?q="288246"', [RETRY]],
  ["/recent?q=Job 288246", [RETRY]],
  ["/search?q=mail %23288246", []],
  ["/search?q=no paper", [REPORT]],
  ["/search?q=no pap", []],
  ["/search?q=1,000", [CANCELLED]],
  ["/search?q=status=done", [REPORT]],
  ["/search?q=status=paid", []],
  ["/search?q=since=launch", []],
  ["/jobs?status=failed&q=until:14:10%2B01:00", [REPORT, MAIL]],
  ["/search?q=state:running", []],
  ["/jobs?status=failed&q=retrying", [RETRY]],
  ["/jobs?status=failed&error=ab&q=retrying:true", [RETRY]],
  ["/jobs?status=done&q=phase:scheduled", [RETRY]],
  ["/jobs?status=queued&retrying=true&q=phase:lost", []],
])("%s lists %j, and offers nothing else", async (path, ids) => {
  const page = await open(path);
  expect([page.status, readIds(page), readOffers(page)]).toEqual([200, ids, []]);
});

test.each(["pat@example.com", "no toner"])(
  "bare %s points to payloads and errors",
  async (text) => {
    for (const isShown of [true, false]) {
      const page = await open(`/search?q=${text}`, current(isShown));
      expect(readIds(page)).toEqual([]);
      expect(page.text.includes("name the field")).toBe(isShown);
      const href = String(/href="([^"]*)">failed jobs/.exec(page.body)?.[1]);
      expect((await open(resolveLink("/search", href))).body).toContain('class="groups" open');
    }
  },
);

test.each(["/search?", "/recent?", "/jobs?status=failed&"])(
  "retrying, typed at %s, opens the list of retrying jobs",
  async (start) => {
    const page = await open(`${start}q=retrying`);
    expect(page.body).toContain("<title>Retrying jobs");
    expect(page.body).toContain('value="cancel:all"');
  },
);

test.each(["/schedules", "/jobs"])("the search of %s suggests states and names", async (path) => {
  const { body } = await open(path);
  expect(body).toMatch(/name="q"[^>]* list="suggestions"/);
  expect(/id="suggestions">.*/.exec(body)?.[0].match(/(?<=value=")\w+/g)).toEqual(
    expect.arrayContaining(["failed", "retrying", "mail", "report"]),
  );
});

test.each(["status", "jobs --status queued"])(
  "%s prints an id that can be pasted",
  async (line) => {
    expect((await runInProcess(line.split(" "), fixture.url)).output).toContain(String(RETRY));
  },
);

const previous = await importRelease(PREVIOUS_VERSION);

function released(showPayloads: boolean): Get {
  const { createQueue, defineJob } = previous.queue;
  const payload = z.unknown();
  const jobs = { report: defineJob({ payload }), mail: defineJob({ payload, queue: "mails" }) };
  const options = { db: fixture.db, basePath: BASE_PATH, authorize: () => true, showPayloads };
  const dashboard = previous.dashboard.createDashboard({
    ...options,
    queue: createQueue({ jobs }),
  });
  return async (path) =>
    readResponse(await dashboard(new Request(`https://app.example${BASE_PATH}${path}`)));
}

const STARTS = [
  "/search?",
  "/recent?",
  "/recent?tag=a=1&",
  "/jobs?status=failed&",
  "/jobs?status=queued&retrying=true&error=ab&",
];

test.each(STARTS)(
  "no search from %s answers an error, or loses jobs that it found before",
  (list) => {
    const word = fc.oneof(
      fc.constantFrom(...SPELLINGS.flatMap(([texts]) => texts)),
      fc.constantFrom(
        "failed",
        "retrying",
        "mail",
        "mails",
        "Done",
        "2",
        "status=done",
        "tenant:a",
      ),
      fc.constantFrom(
        "retrying:false",
        "phase:lost",
        "limitKey:a",
        "payload.a=1",
        "since:x",
        "tag:a",
      ),
      fc.string({ unit: fc.constantFrom(...Array.from("a1 ,.:=\"'\\<%😀")), maxLength: 5 }),
    );
    const words = fc.array(word, { minLength: 1, maxLength: 2 });
    return fc.assert(
      fc.asyncProperty(words, fc.boolean(), async (typed, isShown) => {
        const path = `${list}q=${encodeURIComponent(typed.join(" "))}`;
        const page = await open(path, current(isShown));
        expect(page.status).toBe(200);
        for (const offer of readOffers(page))
          expect((await open(offer, current(isShown))).status).toBe(200);
        const before = await open(path, released(isShown));
        if (readIds(before).length === 0) return;
        expect(readIds(page)).toEqual(readIds(before));
      }),
      { numRuns: 15, seed: SEED + STARTS.indexOf(list) },
    );
  },
);
