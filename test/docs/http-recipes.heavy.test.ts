import { afterEach, describe, expect, test, vi } from "vitest";
import { createTestDrain, queue } from "../drain/fixture.js";
import { snoozeIfLimited } from "../examples/recipes/provider.js";
import { openFixture } from "../support/fixture.js";
import { evaluateDocsBlock } from "./evaluate-block.js";

afterEach(() => void vi.useRealTimers());

describe("the recipe for an API's rate limit", () => {
  function callWith(response: Response): Promise<void> {
    const { report } = evaluateDocsBlock(
      "docs/guide/concurrency.md",
      "snoozeIfLimited",
      "handlers",
      {
        snoozeIfLimited,
        queue,
        db: {},
        defineHandlers: (_queue: object, _db: object, handlers: object) => handlers,
        fetch: async () => response,
      },
    ) as { report: (context: object) => Promise<void> };
    return report({ payload: {} });
  }

  test.each([
    ["120", 120_000],
    ["1.5", 1_500],
    ["0", 1_000],
    ["Tue, 01 Jan 2030 08:05:00 GMT", 300_000],
    ["Tue, 01 Jan 2030 07:00:00 GMT", 1_000],
    ["soon", 60_000],
    [undefined, 60_000],
  ])(
    "snoozes the job after a 429 response with Retry-After: %s, for %i ms",
    async (after, delayMs) => {
      vi.useFakeTimers({ toFake: ["Date"], now: new Date("2030-01-01T08:00:00Z") });
      const headers = after === undefined ? {} : { "retry-after": after };
      await expect(callWith(new Response(null, { status: 429, headers }))).rejects.toMatchObject({
        name: "SnoozeJob",
        delayMs,
        holds: "queue",
      });
    },
  );

  test("the handler throws on an HTTP error other than 429", async () => {
    await expect(callWith(new Response(null, { status: 503 }))).rejects.toThrow("HTTP 503");
  });
});

test("the documented HTTP route for pg_net runs due jobs after responding, if the secret is correct", async () => {
  const fixture = await openFixture();
  const afterResponseCallbacks: (() => Promise<void>)[] = [];
  const console = { error: vi.fn<(text: string) => void>() };
  const drain = createTestDrain(fixture, {
    authorize: ({ headers }) => headers.get("authorization") === "Bearer secret",
  });
  const bindings = {
    drain,
    console,
    after: (act: () => Promise<void>) => afterResponseCallbacks.push(act),
  };
  const GET = evaluateDocsBlock(
    "docs/reference/runtimes.md",
    "drain-later/route.ts",
    "GET",
    bindings,
  );
  const call = (authorization: string) =>
    (GET as (request: Request) => Response)(
      new Request("http://localhost/api/drain-later", { headers: { authorization } }),
    );
  const { id } = await queue.enqueueNow(fixture.db, "note", {});

  expect([call("Bearer wrong").status, call("Bearer secret").status]).toEqual([202, 202]);
  await afterResponseCallbacks[0]?.();
  expect(console.error).toHaveBeenCalledWith(expect.stringContaining("authorize did not return"));
  expect((await fixture.job(id))?.status).toBe("queued");
  await afterResponseCallbacks[1]?.();
  expect((await fixture.job(id))?.status).toBe("done");
  await fixture.close();
});

test.for([
  { secret: "secret", sent: "Bearer secret", isLetIn: true },
  { secret: "secret", sent: "Bearer wrong", isLetIn: false },
  { secret: undefined, sent: "Bearer undefined", isLetIn: false },
])(
  "the documented cron route requires the right secret (secret: $secret, header: $sent, accepted: $isLetIn)",
  ({ secret, sent, isLetIn }) => {
    const { authorize } = evaluateDocsBlock("docs/guide/serverless.md", "// drain.ts", "drain", {
      createDrain: (options: object) => options,
      process: { env: { CRON_SECRET: secret } },
      queue,
      db: {},
      handlers: {},
    }) as { authorize: (request: Request) => boolean };
    const request = new Request("http://localhost/api/drain", { headers: { authorization: sent } });
    expect(authorize(request)).toBe(isLetIn);
  },
);
