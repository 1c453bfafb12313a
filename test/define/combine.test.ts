import { expect, test } from "vitest";
import { z } from "zod";
import { createQueue } from "../../src/create-queue.js";
import { combine } from "../../src/define/combine.js";
import { defineJob } from "../../src/define/define-job.js";
import { failedJob } from "../../src/define/follow-ups.js";
import type { JobMap } from "../../src/define/job-definition.js";

const payload = z.object({ id: z.string() });
const job = defineJob({ payload });
const invalidOptionError = (message: string) =>
  expect.objectContaining({ code: "INVALID_OPTION", message });

test("merges job maps in order, including names such as __proto__", () => {
  const all = combine({ constructor: job }, {}, { ["__proto__"]: job, mail: job });
  expect(Object.keys(createQueue({ jobs: all }).jobs)).toEqual([
    "constructor",
    "__proto__",
    "mail",
  ]);
});

test("a job can name a whenFailed job and a message that are defined in another of the combined maps", () => {
  const { jobs } = createQueue({
    jobs: combine(
      { charge: defineJob({ payload, on: "ordered", whenFailed: "alert" }) },
      { alert: defineJob({ payload: failedJob(payload) }) },
    ),
    messages: combine({ shipped: payload }, { ordered: payload }),
  });
  expect(Object.keys(jobs)).toEqual(["charge", "alert"]);
});

test("rejects a duplicate job name at runtime, even if the types do not reveal it", () => {
  const billing: JobMap = { charge: job, sync: job };
  expect(() => combine(billing, { mail: job }, { sync: job })).toThrow(
    invalidOptionError(
      'combine(): argument 3 defines "sync", which is already defined. Rename one of them.',
    ),
  );
});

test.for([
  { part: undefined, got: "undefined" },
  { part: [{ sync: job }], got: "object" },
])("rejects an argument that is not an object keyed by name: $got", ({ part, got }) => {
  expect(() => combine({ mail: job }, part as object)).toThrow(
    invalidOptionError(
      `combine(): argument 2 must be an object keyed by name, as in combine(a, b), got ${got}.`,
    ),
  );
});
