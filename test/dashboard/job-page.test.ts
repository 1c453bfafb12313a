import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../cli/in-process.js";
import { openFixture } from "../support/fixture.js";
import { insertRun } from "../support/long-run.js";
import { browse, hiddenFields, type PageResponse } from "./fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({ jobs: { order: defineJob({ payload: z.unknown() }) } });
const admin = createAdmin({ queue });
const browser = browse(fixture, { queue, allow: ["edit-payload", "enqueue"], showPayloads: true });
const cli = async (line: string) => (await runInProcess(line.split(" "), fixture.url)).output;
const plain = ({ text }: PageResponse) => text.replaceAll("&quot;", '"');

const STEPS = ["reserve", "charge", "pack", "label", "ship"];

/** Returns the steps that were called. */
async function drain(broken?: string): Promise<readonly string[]> {
  const called: string[] = [];
  await drainJobs({
    queue,
    db,
    handlers: {
      async order({ step }) {
        for (const name of STEPS)
          await step(name, () => {
            called.push(name);
            if (name === broken) throw new FailJob(`No ${name}.`);
          });
      },
    },
  });
  return called;
}

async function failOrder(): Promise<number> {
  const { id } = await queue.enqueueNow(db, "order", {});
  await drain("label");
  await fixture.rows(`update queue_jobs set tags = '{"tenant": "acme"}'`);
  return id;
}

test.for([
  ["label", STEPS.slice(0, 4)],
  ["pack", STEPS.slice(0, 3)],
  ["ship", STEPS],
  [undefined, STEPS],
] as const)("a rerun that fails in %s is shown in the handler's order", async ([broken, shown]) => {
  const id = await failOrder();
  await admin.requeue(db, id, { from: "charge" });
  await drain(broken);
  const { body } = await browser.get(`/jobs/${id}`);
  const names = [...body.matchAll(/<summary class="line"><span class="what"><span>(\w+)</g)];
  expect(names.map(([, name]) => name)).toEqual(shown);
});

test.for([
  ["requeue-from", "--from charge", STEPS.slice(1, 4)],
  ["requeue-from-start", "--from-start", STEPS.slice(0, 4)],
] as const)("%s first names the job and the steps that it repeats", async (row) => {
  const [action, flags, steps] = row;
  const id = await failOrder();
  const path = `/jobs/${id}`;
  const marker = action === "requeue-from" ? 'value="from=charge"' : `value="${action}"`;
  const asked = await browser.post(path, {
    ...hiddenFields(await browser.get(path), marker),
    action,
  });
  for (const text of [plain(asked), await cli(`requeue ${id} ${flags} --dry-run`)]) {
    expect(text).toMatch(new RegExp(`Job ${id} \\("order"\\), tenant acme.*No label\\.`, "s"));
    expect(text).toContain(`new step keys: "${steps.join('", "')}".`);
  }
  expect(await drain()).toEqual([]);
  await browser.post(path, { ...hiddenFields(asked, "confirmed"), confirmed: "yes" });
  expect(await drain("label")).toEqual(steps);
});

test("the edit form asks again if the choice of steps has changed", async () => {
  const id = await failOrder();
  const path = `/edit-payload?job=${id}&name=order`;
  const fields = { ...hiddenFields(await browser.get(path), "textarea"), payload: "1" };
  const changed = await browser.post(path, { ...fields, steps: "from=pack", confirmed: "discard" });
  expect(plain(changed)).toMatch(/tenant acme.*new step keys: "pack", "label"\./);
  expect(await drain()).toEqual([]);
  await browser.post(path, { ...fields, steps: "from=pack", confirmed: "from=pack" });
  expect(await drain()).toEqual(STEPS.slice(2));
});

test.for([9, 60, 230])("links lead to each of %i children", async (children) => {
  const id = await insertRun(fixture.pool, { steps: 0, waits: 1, children });
  const linked = new Set<string>();
  const queries = new Set([""]);
  for (const query of queries) {
    const { body } = await browser.get(`/jobs/${id}${query}`);
    for (const [, child = ""] of body.matchAll(/href="[^"]*jobs\/(\d+)">mail/g)) linked.add(child);
    for (const [, next = ""] of body.matchAll(/href="(\?children[^"#]*)/g))
      queries.add(next.replaceAll("&amp;", "&"));
  }
  expect(linked.size).toBe(children);
});

const LONG = "1234567890123456789";

async function storeLongNumbers(): Promise<number> {
  const id = await failOrder();
  await fixture.rows(
    `update queue_jobs set payload = '{"ids": [1, ${LONG}]}', context = '${LONG}1';
     update queue_steps set value = '[-${LONG}2]' where name = 'pack'`,
  );
  return id;
}

test("the job's page and the job command show every digit", async () => {
  const id = await storeLongNumbers();
  await fixture.rows(
    `update queue_jobs set status = 'done', outcome = 'done', result = '0.${LONG}3'`,
  );
  for (const text of [
    (await browser.get(`/jobs/${id}`)).text,
    await cli(`job ${id} --payload`),
    await cli(`job ${id} --payload --json`),
  ]) {
    for (const number of [LONG, `${LONG}1`, `-${LONG}2`, `0.${LONG}3`])
      expect(text).toMatch(new RegExp(`[ \\[,]${number}[\\s\\],]|${number}$`));
    expect(text).not.toContain("u0000");
  }
});

test.for([
  [`{"ids": [2, ${LONG}]}`, true],
  [`{"ids": [${LONG}]}`, false],
  ['{"ids": [1, 1234567890123456788]}', false],
] as const)("the edit form saves %s exactly or not at all", async ([payload, isSaved]) => {
  const id = await storeLongNumbers();
  const path = `/edit-payload?job=${id}&name=order`;
  for (const form of [path, `/enqueue?job=${id}&name=order`])
    expect((await browser.get(form)).text).toContain(` ${LONG} `);
  const { text } = await browser.post(path, { payload, steps: "keep" });
  expect(text).toMatch(isSaved ? /^Requeued/ : /which JavaScript reads as/);
  expect(await fixture.rows("select payload::text from queue_jobs")).toEqual([
    { payload: isSaved ? payload : `{"ids": [1, ${LONG}]}` },
  ]);
});
