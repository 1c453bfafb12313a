/** Apps share options with object spread, including objects that the library has returned. */
import { describe, expect, test } from "vitest";
import { z } from "zod";
import { createQueue, defineJob } from "../../src/index.js";

const payload = z.object({});
const key = (): string => "key";

describe("spreading validated limits", () => {
  const jobs = { note: defineJob({ payload, limitKey: key }) };

  test("one queue's limits can be passed to another createQueue call", () => {
    const starts = { count: 1, per: { seconds: 1 } };
    const { limits } = createQueue({
      jobs,
      limits: { default: { starts, perKey: { starts }, waiting: { jobs: 3 } } },
    });
    expect(createQueue({ jobs, limits: { ...limits } }).limits).toEqual(limits);
  });

  test("rejects a misspelled option beside a spread backlog limit", () => {
    const { limits } = createQueue({
      jobs: { plain: defineJob({ payload }) },
      limits: { default: { waiting: { jobs: 3 } } },
    });
    const waiting = { ...limits["default"]?.waiting, byte: 5 };
    expect(() => createQueue({ jobs, limits: { default: { waiting } } })).toThrow(
      'unknown option "byte"',
    );
  });
});
