import { afterAll, afterEach, expect, test } from "vitest";
import { hiddenFields } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { ENDINGS, type Ending, type Run } from "./endings.js";
import { createOperator } from "./operator.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const { db } = fixture;
const { admin, browser, cli, runToEnd, rerun, readConfirmation, expectStory } =
  createOperator(fixture);

// `story.heavy.test.ts` tries every ending.
test.for([
  "the job fails again after a requeue",
  "the worker shuts down, and the job is cancelled",
  "the worker dies in a quick step",
])("every view tells what ran if %s", (name) => expectStory(ENDINGS[name] as Ending));

test("a step whose error did not end the attempt has its error, and a button", async () => {
  const ending = ENDINGS["two parallel steps throw"] as Ending;
  const { id, keys, path } = await runToEnd(ending);
  const page = await browser.get(path);
  expect(page.text).toMatch(/mail errored .*Error: Declined\./);
  expect(await cli("job", `${id}`)).toMatch(/mail .* Error: Declined\./);
  const { ask: _, ...form } = hiddenFields(page, "this step: mail");
  await browser.post(path, { ...form, action: "requeue-from" });
  const again = await rerun(ending);
  expect([...again.keys()]).toEqual(["charge", "mail"]);
  expect(again.get("mail")).not.toBe(keys.get("mail"));
});

test("an interrupted step keeps its key in a plain requeue", async () => {
  const ending = ENDINGS["the job is cancelled in a quick step"] as Ending;
  const { id, keys } = await runToEnd(ending);
  await admin.requeue(db, id);
  expect([...(await rerun(ending))]).toEqual([["charge", keys.get("charge")]]);
});

test("a timeout that 0.14.0 has stored warns of a step without a name", async () => {
  const { id } = await runToEnd(ENDINGS["a step throws"] as Ending);
  await fixture.rows(`update queue_jobs set error_history = jsonb_build_array(
    (error_history -> 0) - 'step' - 'stepRanMs' || '{"code": "ATTEMPT_TIMED_OUT"}')`);
  const text = await cli("requeue", `${id}`, "--from", "quote", "--dry-run");
  expect(readConfirmation(text)).toEqual({ named: ["quote"], warns: true });
});

test.for(["button", "edit form"])("the %s reruns a step with a line break", async (view) => {
  const name = "charge\n50%\r+tip";
  const ending = { rest: ({ step }: Run) => step(name, "throws") };
  const { id, path } = await runToEnd(ending);
  const editPath = `/edit-payload?job=${id}&name=order`;
  const asBrowser = (value = "") => value.replaceAll(/\r\n?|\n/g, "\r\n");
  if (view === "button") {
    const { ask: _, ...form } = hiddenFields(await browser.get(path), "this step: charge");
    const sent = Object.entries(form).map(([field, value]) => [field, asBrowser(value)]);
    await browser.post(path, { ...Object.fromEntries(sent), action: "requeue-from" });
  } else {
    const choice = /name="steps" value="([^"]*charge[^"]*)"/.exec(
      (await browser.get(editPath)).body,
    );
    await browser.post(editPath, { payload: "{}", steps: asBrowser(choice?.[1]) });
  }
  expect([...(await rerun(ending)).keys()]).toEqual([name]);
});
