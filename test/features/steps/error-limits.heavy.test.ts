/** A loop that catches every error must end, although each final error renews the attempts. */
import { StepFailedError } from "drizzle-queue";
import { expect, onTestFinished, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { inKit, onWorker } from "./runners.js";

test("a job fails after 10,000 errors of steps with options", async () => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  let calls = 0;
  const poll = () => Promise.reject(String((calls += 1)));
  const { end } = await onWorker(fixture.db)(async ({ step }) => {
    for (;;)
      await step("poll", poll, { maxAttempts: 1 }).catch((error) => {
        if (!(error instanceof StepFailedError)) throw error;
      });
  });
  expect([end, calls]).toEqual([
    expect.stringMatching(/^FailJob: .* more than 10000 errors/),
    10_001,
  ]);
});

test("a job fails after 1,000 final errors of steps without options", async () => {
  let calls = 0;
  const poll = () => Promise.reject(String((calls += 1)));
  const { end } = await inKit(
    async ({ step }) => {
      // In groups, because the function replays after each.
      for (;;) {
        const group = Array.from({ length: 100 }, (_, at) => step(`poll ${at}`, poll));
        const [first] = await Promise.allSettled(group);
        if (typeof Object(first).reason !== "string") return;
      }
    },
    { maxAttempts: 1 },
  );
  expect([end, calls]).toEqual([
    expect.stringMatching(/^FailJob: .* more than 1000 errors/),
    1_100,
  ]);
});
