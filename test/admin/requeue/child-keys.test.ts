/** A requeue that a child's idempotency key would keep from finishing is refused. */
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin, type RequeueOneOptions } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { createOneAndManyMethods } from "../../../src/admin/change/change-jobs.js";
import { requeueCorrected } from "../../../src/admin/requeue/requeue.js";
import { runInProcess } from "../../cli/in-process.js";
import { answerOnTerminal } from "../../cli/terminal.js";
import { browse, hiddenFields } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const [WRONG, RIGHT] = [666, 700];
const queue = createQueue({
  jobs: {
    order: defineJob({
      payload: z.object({ via: z.string(), amount: z.int(), note: z.string().optional() }),
    }),
    charge: defineJob({ payload: z.int() }),
    lenient: defineJob({ payload: z.int(), comparePayloads: false }),
  },
});
const admin = createAdmin({ queue });
const browser = browse(fixture, { queue, allow: ["edit-payload"], showPayloads: true });

/** Returns the amounts that were charged. */
async function drain(broken?: "label" | "charge"): Promise<readonly number[]> {
  const charged: number[] = [];
  const charge = ({ payload }: { payload: number }) => {
    if (broken === "charge") throw new FailJob("Declined.");
    charged.push(payload);
  };
  await drainJobs({
    queue,
    db,
    handlers: {
      async order({ payload: { via, amount }, step }) {
        const pay = (key: string, as = "pay") =>
          step.job("charge", amount, { idempotencyKey: key, as });
        if (via === "inner") return void (await pay("a"));
        const ways: Record<string, () => Promise<unknown>> = {
          child: () => pay("a"),
          children: () => pay("a").then(() => pay("b", "tip")),
          grandchild: () => step.job("order", { via: "inner", amount }, { as: "pay" }),
          "new key": () => pay(String(amount)),
          unkeyed: () => step.job("charge", amount, { as: "pay" }),
          lenient: () => step.job("lenient", amount, { idempotencyKey: "a", as: "pay" }),
        };
        await step("reserve", () => null);
        await ways[via]?.();
        await step("label", () => (broken ? Promise.reject(new FailJob("No paper.")) : null));
      },
      charge,
      lenient: charge,
    },
  });
  return charged;
}

async function failOrder(via: string, broken: "label" | "charge" = "label") {
  const { id } = await queue.enqueueNow(db, "order", { via, amount: WRONG });
  await drain(broken);
  const correct = (options: RequeueOneOptions) =>
    admin.requeue(db, id, { payload: { via, amount: RIGHT }, ...options });
  return { id, correct };
}

const cli = (line: string) => runInProcess(line.split(" "), fixture.url);
const snapshot = () =>
  Promise.all(["jobs", "steps"].map((table) => fixture.rows(`table queue_${table} order by id`)));
const finish = async (id: number) => [await drain(), (await fixture.job(id))?.status];

/** Runs the command that a refusal names. */
async function obey(refusal: string): Promise<void> {
  // The command line repeats its own --url in its advice.
  const [, rest] = /drizzle-queue delete\D*?(?:--url \S+)? ([\d ]+--free-key)/.exec(refusal) ?? [];
  expect(await cli(`delete ${rest}`)).toMatchObject({ code: 0 });
}

const REMOVALS = {
  stored: async () => {},
  pruned: () => fixture.rows("delete from queue_jobs where name = 'charge'"),
  async deleted() {
    for (const row of await fixture.rows("select id from queue_jobs where name = 'charge'"))
      expect(await admin.deleteJob(db, Number(row["id"]))).toBe("deleted");
  },
};
const RESTARTS = [{ from: "pay" }, { fromStart: true }];

test.for([
  ...Object.keys(REMOVALS).flatMap((rows) =>
    RESTARTS.map((options) => ({ via: "child", rows, options })),
  ),
  { via: "children", rows: "stored", options: { from: "reserve" } },
  { via: "grandchild", rows: "stored", options: { from: "pay" } },
  { via: "grandchild", rows: "pruned", options: { fromStart: true, force: true } },
])("refuses to correct $via ($rows) with $options, and its remedy works", async (row) => {
  const { id, correct } = await failOrder(row.via);
  await REMOVALS[row.rows as keyof typeof REMOVALS]();
  const before = await snapshot();
  const error = await correct(row.options).catch((thrown) => thrown);
  expect(error).toMatchObject({ code: "INVALID_OPTION" });
  expect(await snapshot()).toEqual(before);
  await obey(error.message);
  expect(await correct(row.options)).toBe("requeued");
  expect(await finish(id)).toEqual([row.via === "children" ? [RIGHT, RIGHT] : [RIGHT], "done"]);
});

test.for<[string, string, RequeueOneOptions, number[]]>([
  ["has no key", "unkeyed", { fromStart: true }, [RIGHT]],
  ["accepts any payload", "lenient", { fromStart: true }, []],
  ["is in a kept step", "child", { keepSteps: true }, []],
  ["is in an earlier step", "child", { from: "label" }, []],
  ["is not corrected", "child", { fromStart: true, payload: undefined }, []],
  [
    "has the same parent payload",
    "child",
    { from: "pay", payload: { via: "child", amount: WRONG } },
    [],
  ],
  ["gets another key", "new key", { from: "pay", reuseResults: true }, [RIGHT]],
  [
    "is said to be unaffected",
    "child",
    { from: "pay", reuseResults: true, payload: { via: "child", amount: WRONG, note: "Gift" } },
    [],
  ],
])("requeues a job whose done child %s", async ([, via, options, charged]) => {
  const { id, correct } = await failOrder(via);
  expect(await correct(options)).toBe("requeued");
  expect(await finish(id)).toEqual([charged, "done"]);
});

test("restarts a parent whose child has been corrected, and so accepts any payload", async () => {
  const { id, correct } = await failOrder("child", "charge");
  await admin.requeue(db, id + 1, { payload: RIGHT });
  expect(await drain()).toEqual([RIGHT]);
  expect(await correct({ fromStart: true })).toBe("requeued");
  expect(await finish(id)).toEqual([[], "done"]);
});

test.for(["--from pay", "--from-start"])(
  "requeue %s is refused after an earlier correction kept the step",
  async (flags) => {
    const { id, correct } = await failOrder("child");
    await correct({ keepSteps: true });
    await drain("label");
    const { code, output } = await cli(`requeue ${id} ${flags}`);
    expect([code, output]).toEqual([1, expect.stringContaining("keys_taken")]);
    await obey(output);
    expect(await cli(`requeue ${id} ${flags}`)).toMatchObject({ code: 0 });
    expect(await finish(id)).toEqual([[RIGHT], "done"]);
  },
);

test("keepSteps keeps a wait whose child is done and pruned", async () => {
  const { id, correct } = await failOrder("child");
  await fixture.rows(
    "update queue_steps set ended_at = null, position = null, value = null where kind = 'jobs'",
  );
  await REMOVALS.pruned();
  expect(await correct({ keepSteps: true })).toBe("requeued");
  expect(await finish(id)).toEqual([[], "done"]);
});

test.for([
  ...[{}, ...RESTARTS].map((options) => ({ ...options, payload: undefined })),
  ...[{ keepSteps: true }, ...RESTARTS].map((options) => ({ ...options, force: true })),
])("%o is refused while a deleted failed child keeps its key", async (options) => {
  const { id, correct } = await failOrder("child", "charge");
  await REMOVALS.deleted();
  const before = await snapshot();
  expect(await correct(options)).toBe("unknown");
  expect(await snapshot()).toEqual(before);
  await obey((await browser.get(`/jobs/${id}`)).text);
  expect(await correct(options)).toBe("requeued");
  expect(await finish(id)).toEqual([["payload" in options ? WRONG : RIGHT], "done"]);
});

test("a correction that gives a deleted failed child another key can be forced", async () => {
  const { id, correct } = await failOrder("new key", "charge");
  await REMOVALS.deleted();
  expect(await correct({ from: "pay", force: true, reuseResults: true })).toBe("requeued");
  expect(await finish(id)).toEqual([[RIGHT], "done"]);
});

test("the dashboard and the command line blame the deleted child, not a debounce", async () => {
  const { id } = await failOrder("child", "charge");
  await REMOVALS.deleted();
  const { text } = await browser.post(`/jobs/${id}`, { action: "requeue", job: String(id) });
  const { output } = await cli(`requeue ${id}`);
  expect(text).toMatch(/^Not changed: a failed child is gone\./);
  expect(output).toContain(`job ${id + 1} ("charge")`);
  expect(text + output).not.toMatch(/debounce/i);
});

test("the form refuses, and offers to reuse the child's result", async () => {
  const { id } = await failOrder("new key");
  const path = `/edit-payload?job=${id}&name=order`;
  const payload = JSON.stringify({ via: "new key", amount: RIGHT });
  const script = { payload, steps: "from=pay" };
  const fields = { ...hiddenFields(await browser.get(path), "textarea"), ...script };
  for (const sent of [script, fields, { ...fields, confirmed: "from=pay" }])
    expect((await browser.post(path, sent)).text).toContain(`delete ${id + 1} --free-key`);
  expect((await browser.post(path, fields)).body).toContain('name="reuseResults">');
  const asked = await browser.post(path, { ...fields, reuseResults: "on" });
  expect(asked.body).toMatch(/name="reuseResults" checked>.*name="confirmed" value="from=pay"/s);
  await browser.post(path, { ...fields, reuseResults: "on", confirmed: "from=pay" });
  expect(await finish(id)).toEqual([[RIGHT], "done"]);
});

test("the form and the result of a child's correction say that its parent stays failed", async () => {
  const { id } = await failOrder("child", "charge");
  const warning = new RegExp(`Its parent, job ${id} .* stays failed .* keeps the old values`);
  expect((await browser.get(`/edit-payload?job=${id + 1}&name=charge`)).text).toMatch(warning);
  const { many } = createOneAndManyMethods(queue, "requeue", requeueCorrected(queue, RIGHT, {}));
  expect(await many(db, [id + 1])).toMatchObject([{ note: expect.stringMatching(warning) }]);
});

test.for([
  ["--from pay", "requeue-from", '"pay", "label"'],
  ["--from-start", "requeue-from-start", '"reserve", "pay", "label"'],
])(
  "the dry run, the question and the page of %s name the steps",
  async ([flags, action, steps]) => {
    const { id } = await failOrder("unkeyed");
    const before = await snapshot();
    const dryRun = await cli(`requeue ${id} ${flags} --dry-run`);
    const fields = { action: `${action}`, job: String(id), step: "pay", ask: "1" };
    const page = await browser.post(`/jobs/${id}`, fields);
    answerOnTerminal("n");
    const question = await cli(`requeue ${id} ${flags}`);
    for (const text of [dryRun.output, page.text.replaceAll("&quot;", '"'), question.errors]) {
      expect(text).toContain(`run again with new step keys: ${steps}.`);
      expect(text).toContain("again enqueue the 1 child job that they had.");
      expect(text.match(/No paper/g)).toHaveLength(1);
    }
    expect(await snapshot()).toEqual(before);
  },
);
