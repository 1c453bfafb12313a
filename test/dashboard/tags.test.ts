import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { browse } from "./fixture.js";

const queue = createQueue({
  jobs: { report: defineJob({ payload: z.string(), tags: (tenant) => ({ tenant }) }) },
});
const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const add = async (tenants: readonly string[]): Promise<readonly number[]> => {
  const items = tenants.map((payload) => ({ name: "report" as const, payload }));
  return (await fixture.db.transaction((tx) => queue.enqueueMany(tx, items))).map(({ id }) => id);
};
const fail = (ids: readonly unknown[]) =>
  fixture.rows(
    "update queue_jobs set status = 'failed', outcome = 'failed', finished_at = now() where id = any($1)",
    [ids],
  );
const shownIds = (text: string): number[] =>
  [...text.matchAll(/report #(\d+)/g)].map(([, id]) => Number(id));

test("each tag links to its jobs, even if it contains special characters", async () => {
  const [first, , last] = await add(['<b a="=">& ', "beta", '<b a="=">& ']);
  await fail([first]);
  for (const path of ["/jobs?status=failed", `/jobs/${first}`]) {
    const { body } = await browse(fixture).get(path);
    expect(body).not.toContain("<b a=");
    const [, query = ""] = /class="tag" href="[^"?]*(\?[^"]*)"/.exec(body) ?? [];
    const { text } = await browse(fixture).get(`/jobs${query.replaceAll("&amp;", "&")}`);
    expect(shownIds(text)).toEqual([last, first]);
    expect(text).toMatch(/queued .* worker .* failed/);
  }
});

test("a list filtered by tag is paginated, and its bulk actions affect only jobs with that tag", async () => {
  const [other = 0, ...acmeIds] = await add(["beta", ...Array<string>(51).fill("acme")]);
  await fail([other, ...acmeIds]);
  const path = "/jobs?status=failed&tag=tenant%3Dacme";
  const { text, body } = await browse(fixture).get(path);
  // The error group names the latest job too.
  expect(shownIds(text)).toEqual([acmeIds.at(-1), ...acmeIds.slice(1).toReversed()]);
  expect(text).toContain("Requeue 51");
  expect(body).toContain(`after=${acmeIds[1]}&`);
  expect(shownIds((await browse(fixture).get(`${path}&after=${acmeIds[1]}`)).text)).toEqual([
    acmeIds[0],
  ]);
  expect((await browse(fixture).post(path, { action: "requeue:all" })).text).toMatch(/^51 /);
  for (const tag of ["acme", "tenant%3D", "%3Dacme"])
    expect(
      await browse(fixture).post(`/jobs?status=failed&tag=${tag}`, { action: "requeue:all" }),
    ).toMatchObject({ status: 400 });
  expect(await fixture.job(other)).toMatchObject({ status: "failed" });
});
