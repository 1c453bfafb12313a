import { FailJob } from "drizzle-queue";
import { afterAll, afterEach, expect, test } from "vitest";
import { readJobReport } from "../../../src/operator/job/job-report.js";
import { buildTimelineRows } from "../../../src/operator/job/timeline.js";
import { hiddenFields } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { openShop } from "../requeue/fixture.js";
import { ENDINGS, type Ending, queue, type Run } from "./endings.js";
import { createOperator } from "./operator.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const { db } = fixture;
const { admin, browser, cli, plain, readList, clickRequeue, runToEnd, rerun } =
  createOperator(fixture);

const SAGA = ENDINGS["a saga undoes its work"] as Ending;

test.for([
  ["a FailJob", () => new FailJob("No address."), ["invoice", "charge"]],
  ["the child's error", (error: unknown) => error, ["invoice", "charge"]],
  ["an error that wraps it", (cause: unknown) => new Error("No.", { cause }), ["invoice"]],
] as const)(
  "the dry run says if a child runs again after its fallback and %s",
  async ([, toError, effects]) => {
    const shop = openShop(fixture, "charge");
    const id = await shop.run(({ step }) =>
      step.job("effect", "charge").catch(async (error: unknown) => {
        await step("invoice", () => shop.act("invoice"));
        if (shop.down.size > 0) throw toError(error);
      }),
    );
    shop.down.clear();
    const again = readList("run again", await cli("requeue", `${id}`, "--dry-run"));
    expect(again).toHaveLength(effects.length - 1);
    await admin.requeue(db, id);
    await shop.drain();
    expect(shop.effects).toEqual(effects);
    expect(await shop.statusOf(id)).toBe("done");
  },
);

test("every requeue that would skip a saga's undone steps says so first", async () => {
  const { id, path } = await runToEnd(SAGA);
  const form = hiddenFields(await browser.get(path), "this step: charge");
  const asked = await clickRequeue(path);
  for (const [text, skipped] of [
    [plain(asked), ["reserve", "quote", "release"]],
    [await cli("requeue", `${id}`, "--dry-run"), ["reserve", "quote", "release"]],
    [plain(await browser.post(path, { ...form, action: "requeue-from" })), ["reserve", "quote"]],
  ] as const) {
    expect.soft(readList("are skipped", text)).toEqual(skipped);
    expect.soft(text).toContain("from the start");
    expect.soft(text).toContain("may have undone");
  }
  expect(await admin.getJob(db, id)).toMatchObject({ status: "failed" });
  const answer = await browser.post(path, {
    ...hiddenFields(asked, "confirmed"),
    confirmed: "yes",
  });
  expect(answer.text).toContain("Requeued despite the warning");
});

test.for(["command", "form"])("a script's %s requeues a saga at once", async (view) => {
  const { id, path } = await runToEnd(SAGA);
  if (view === "command") await cli("requeue", `${id}`);
  else await browser.post(path, { job: `${id}`, action: "requeue" });
  expect(await admin.getJob(db, id)).toMatchObject({ status: "queued" });
});

test("a stored error that the handler rethrows after a requeue is no try of its step", async () => {
  const ending = {
    rest: ({ step }: Run) =>
      step("charge", "fails").catch(async (error: unknown) => {
        await step("release", "throws");
        throw error;
      }),
  };
  const { id } = await runToEnd(ending);
  const readBars = async () => {
    const report = await readJobReport({ admin, db, tables: queue.tables }, id);
    const rows = report ? buildTimelineRows(report.job, report.story, new Date()) : [];
    return rows.find(({ name }) => name === "charge")?.bars;
  };
  const before = await readBars();
  expect(before).toHaveLength(1);
  await admin.requeue(db, id);
  expect([...(await rerun(ending)).keys()]).toEqual(["release"]);
  expect(await readBars()).toEqual(before);
  expect(await cli("job", `${id}`)).toContain('with the stored error of step "charge"');

  // The next requeue deletes the step's row, which leaves it without any time.
  await admin.requeue(db, id);
  expect(await readBars()).toEqual([]);
  const { text, body } = await browser.get(`/jobs/${id}`);
  expect(text).toContain("charge errored");
  expect(body).not.toMatch(/NaN|Infinity/);
});

test("a job that was killed in its first step can be requeued from the start", async () => {
  const { path } = await runToEnd(ENDINGS["the worker dies in a quick step"] as Ending);
  await fixture.rows("delete from queue_steps");
  expect((await browser.get(path)).text).toContain("Requeue from start");
});
