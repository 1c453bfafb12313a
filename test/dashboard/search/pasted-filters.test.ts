/** Whatever a page prints as a filter selects the same jobs when it is pasted back. */
import fc from "fast-check";
import { afterAll, beforeAll, expect, test } from "vitest";
import { tagColumns } from "../../../src/row/insert.js";
import { openFixture } from "../../support/fixture.js";
import { SEED } from "../../support/seed.js";
import { browse, resolveLink } from "../fixture.js";
import { open, readChips, readIds, search, searchPath, toText } from "./results.js";

const fixture = await openFixture();
afterAll(() => fixture.close());
const browser = browse(fixture, { showPayloads: true });

const VALUES = ["a", "8812", "a  b ", 'x"\\y', "status:done", "<é>\n\u202e,"];
const STATES = ["queued", "failed", "done"];
const jobs = Array.from({ length: 48 }, (_, nth) => {
  const pick = (step: number) => String(VALUES[Math.floor(nth / step) % VALUES.length]);
  const [name, queue, tenant, plan] = [1, 2, 3, 5].map(pick);
  return {
    id: nth + 1,
    status: STATES[Math.floor(nth / 7) % 3],
    name,
    queue,
    tenant,
    plan,
    order: 9000 + (nth % 4),
  };
});
beforeAll(() =>
  fixture.rows(
    `insert into queue_jobs (id, status, outcome, finished_at, name, queue, tags, tag_hashes, fair_key, payload, created_at) overriding system value
     select id, status, nullif(status, 'queued'), case when status <> 'queued' then now() end, name, queue, tags, ${tagColumns("tags").tag_hashes}, tenant,
       jsonb_build_object('plan', plan, 'order', "order"), '2020-01-01 10:00Z'::timestamptz + id * interval '250 ms'
     from jsonb_to_recordset($1) as job (id int, status text, name text, queue text, tenant text, plan text, "order" int),
       jsonb_build_object('tenant', tenant) as tags`,
    [JSON.stringify(jobs)],
  ),
);

/** Some filters that a job passes, and all the jobs that pass them. */
const selections = fc
  .tuple(
    fc.constantFrom(...jobs),
    fc.subarray(["status", "name", "queue", "where", "enqueuedSince"]),
    fc.constantFrom("tag", "limitKey", "status"),
  )
  .map(([job, fields, more]) => {
    const all = {
      status: [job.status, "status"],
      name: [job.name, "name"],
      queue: [job.queue, "queue"],
      tag: [`tenant=${job.tenant}`, "tenant"],
      limitKey: [job.tenant, "tenant"],
      where: [`plan=${JSON.stringify(job.plan)}`, "plan"],
      enqueuedSince: [new Date(Date.parse("2020-01-01T10:00Z") + job.id * 250).toISOString(), "id"],
    } as const;
    const chosen = Object.entries(all).filter(([field]) => [...fields, more].includes(field));
    const query = new URLSearchParams([
      ["exact", "1"],
      ...chosen.map(([field, [value]]) => [field, String(value)]),
    ] as [string, string][]);
    const passes = (other: typeof job) =>
      chosen.every(([, [, key]]) => (key === "id" ? other.id >= job.id : other[key] === job[key]));
    return { job, path: `/recent?${query.toString()}`, expected: jobs.filter(passes) };
  });

const sorted = (ids: readonly number[]): number[] => ids.toSorted((a, b) => a - b);

test("a list's chips and its search field select its jobs, alone and beside a word", () =>
  fc.assert(
    fc.asyncProperty(selections, fc.nat(), async ({ job, path, expected }, at) => {
      const ids = expected.map(({ id }) => id);
      const list = await open(browser, path);
      expect(sorted(readIds(list))).toEqual(ids);
      const chips = readChips(list);
      expect(toText(/name="q" value="([^"]*)"/.exec(list.body)?.[1] ?? "")).toBe(
        `${chips.join(" ")} `,
      );
      expect(sorted(await search(browser, chips.toReversed().join(" ")))).toEqual(ids);

      const withWord = (word: number) =>
        chips.toSpliced(at % (chips.length + 1), 0, String(word)).join(" ");
      expect(sorted(await search(browser, withWord(job.order)))).toEqual(
        expected.filter(({ order }) => order === job.order).map(({ id }) => id),
      );
      const other = 1 + (at % jobs.length);
      const page = await open(browser, searchPath(withWord(other)));
      expect([readIds(page), readChips(page)]).toEqual([ids.filter((id) => id === other), chips]);
    }),
    { seed: SEED, numRuns: 25 },
  ));

test("a chip leads to the same search without it", async () => {
  const { body } = await open(browser, searchPath("9001 retrying:true error:0123456789ab name:a"));
  const pages = (body.match(/(?<=class="chip" href=")[^"]*/g) ?? []).map((href) =>
    open(browser, resolveLink("/search", href)),
  );
  expect((await Promise.all(pages)).map((page) => readChips(page).join(" "))).toEqual([
    "name:a",
    "status:queued error:0123456789ab retrying:true",
    "status:queued name:a retrying:true",
    "status:queued name:a",
  ]);
});
