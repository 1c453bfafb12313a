import { FailJob } from "drizzle-queue";
import type { StepOptions } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { hiddenFields } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import type { Ending, Run } from "./endings.js";
import { createOperator } from "./operator.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const { db } = fixture;
const { admin, browser, cli, plain, readList, clickRequeue, runToEnd, rerun } =
  createOperator(fixture);

const hang = (): Promise<never> => new Promise(() => undefined);
const fail = (error: unknown): Promise<never> => Promise.reject(error);

type End = (error: unknown, run: Run) => Promise<unknown>;

/** How the function ends after its fallback, and the steps that a plain requeue then repeats. */
const ENDS: readonly (readonly [string, End, readonly string[], Ending["name"]?])[] = [
  ["a FailJob", () => fail(new FailJob("No address.")), []],
  ["a FailJob with another cause", () => fail(new FailJob("No.", { cause: new Error("?") })), []],
  ["an error in the last attempt", () => fail(new Error("No address.")), []],
  ["an error that retryIf refuses", () => fail(new Error("No address.")), [], "picky"],
  ["a timeout", hang, [], "timed"],
  ["a cancel", (_, { job }) => admin.cancel(db, job.id).then(hang), []],
  ["a FailJob in a later step", (_, { step }) => step("ship", "fails"), ["ship"]],
  ["the step's error", fail, ["charge"]],
  ["a FailJob that it caused", (cause) => fail(new FailJob("No.", { cause })), ["charge"]],
  ["an error that wraps it", (cause) => fail(new Error("No.", { cause })), ["charge"]],
];

describe.for<[string, StepOptions | undefined]>([
  ["without options", undefined],
  ["with options", { maxAttempts: 1 }],
])("after the fallback for a step %s", ([, options]) => {
  const withFallback = (end: End) => async (run: Run) => {
    let caught: unknown;
    await run.step("charge", "throws", options).catch((error: unknown) => {
      caught = error;
      return run.step("invoice");
    });
    if (!run.isMended) await end(caught, run);
    await run.step("ship");
  };

  test.for(ENDS)(
    "a requeue repeats what it names if %s ends the job",
    async ([how, end, again, name = "order"]) => {
      const ending = { name, rest: withFallback(end) };
      const { id, keys, path } = await runToEnd(ending);
      const dryRun = await cli("requeue", `${id}`, "--dry-run");
      expect.soft(readList("run again", dryRun)).toEqual(again);
      const kept = again.includes("charge") ? [] : ["charge"];
      expect.soft(readList("keep their failures", dryRun)).toEqual(kept);

      const asked = await clickRequeue(path);
      // These show no sign that the function gave up because of the charge.
      const isPlain = ["a FailJob in a later step", "a cancel"].includes(how);
      expect.soft(asked.text.includes("Confirm requeue")).toBe(!isPlain);
      expect.soft(readList("run again", plain(asked))).toEqual(isPlain ? [] : again);
      if (!isPlain)
        await browser.post(path, { ...hiddenFields(asked, "confirmed"), confirmed: "yes" });
      expect([...(await rerun(ending)).keys()].filter((step) => keys.has(step))).toEqual(again);
      expect(await admin.getJob(db, id)).toMatchObject({ status: "done" });
    },
  );
});
