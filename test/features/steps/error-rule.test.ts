/** A step that throws is retried before its `catch` goes on, and then goes on with a copy. */
import { setImmediate, setTimeout } from "node:timers/promises";
import { AxiosError } from "axios";
import { FailJob, SnoozeJob, StepFailedError } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import pLimit from "p-limit";
import { Logger } from "tslog";
import { afterAll, afterEach, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, openFixture } from "../../support/fixture.js";
import type { Caught } from "./catching.js";
import { createPayQueue, type Handler, listRunners, nap, onWorker, type Step } from "./runners.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** The callbacks that have run. */
let log: string[] = [];
beforeEach(() => {
  log = [];
});
const calls = (name: string): number => log.filter((each) => each === name).length;

const outage = (fields: object = {}): Error =>
  Object.assign(new Error("Unavailable"), { status: 503 }, fields);

/** A callback that throws on its first `failures` calls. */
const flaky =
  (name: string, failures = 0, createError: () => unknown = outage) =>
  async (): Promise<void> => {
    log.push(name);
    if (calls(name) <= failures) throw createError();
  };
const act = (step: Step, ...args: Parameters<typeof flaky>) => step(args[0], flaky(...args));
const catchFrom = (step: Step, createError: () => unknown): Promise<Caught> =>
  act(step, "card", Infinity, createError).catch((error) => error);

const CARD = "card card card";
const range = (length: number): string[] => Array.from({ length }, (_, at) => `${at}`);

const SHAPES: Record<
  string,
  readonly [(step: Step, failures: number) => Promise<unknown>, string, string, string]
> = {
  "cleans up in finally": [
    async (step, failures) => {
      try {
        await act(step, "card", failures);
      } finally {
        await act(step, "delete");
      }
    },
    "card card delete",
    `${CARD} delete`,
    "Error: Unavailable",
  ],
  "refunds and rethrows": [
    (step, failures) =>
      act(step, "card", failures).catch(async (error) => {
        await act(step, "refund");
        throw error;
      }),
    "card card",
    `${CARD} refund`,
    "Error: Unavailable",
  ],
  "refunds as a best effort, and throws FailJob": [
    (step, failures) =>
      act(step, "card", failures).catch(async () => {
        await act(step, "refund").catch(() => undefined);
        throw new FailJob("Given up");
      }),
    "card card",
    `${CARD} refund`,
    "FailJob: Given up",
  ],
  "goes on to the next item": [
    async (step, failures) => {
      for (const name of ["a", "card", "z"])
        await act(step, name, name === "card" ? failures : 0).catch(() => undefined);
    },
    "a card card z",
    `a ${CARD} z`,
    "done",
  ],
  "waits, and falls back": [
    (step, failures) =>
      act(step, "card", failures).catch(() => nap(step).then(() => act(step, "invoice"))),
    "card card",
    `${CARD} invoice`,
    "done",
  ],
  "falls back to a step that fails twice": [
    (step, failures) => act(step, "card", failures).catch(() => act(step, "invoice", 2)),
    "card card",
    `${CARD} invoice invoice invoice`,
    "done",
  ],
  "falls back to a step that never succeeds": [
    (step, failures) => act(step, "card", failures).catch(() => act(step, "invoice", Infinity)),
    "card card",
    `${CARD} invoice invoice invoice`,
    "Error: Unavailable",
  ],
  "reports after Promise.allSettled": [
    async (step, failures) => {
      await Promise.allSettled([act(step, "card", failures), act(step, "a")]);
      await act(step, "report");
    },
    "card a card report",
    "card a card card report",
    "done",
  ],
  "only waits for a sleep that began earlier": [
    (step, failures) =>
      Promise.allSettled([nap(step), act(step, "card", failures)]).then(() => act(step, "z")),
    "card card z",
    `${CARD} z`,
    "done",
  ],
  restarts: [
    async (step, failures) => {
      if (calls("again") > 0) return;
      await act(step, "card", failures).catch(() => undefined);
      await step
        .restart(null)
        .finally(() => calls("card") > Math.min(failures, 2) && log.push("again"));
    },
    "card card again",
    `${CARD} again`,
    "done",
  ],
};

describe.each(listRunners(db))("on %s", (_, run) => {
  describe.each(Object.entries(SHAPES))(
    "a handler that %s",
    (_shape, [shape, brief, lasting, end]) => {
      test("waits for the retry after a brief error", async () => {
        const report = await run(async ({ step }) => void (await shape(step, 1)));
        expect([log.join(" "), report]).toEqual([
          brief,
          { end: "done", retries: 1, warnings: ["step.repeated card"] },
        ]);
      });

      test("goes on once, after the last attempt", async () => {
        const report = await run(async ({ step }) => void (await shape(step, Infinity)));
        expect([log.join(" "), report.end]).toEqual([lasting, end]);
      });
    },
  );

  test.each<[string, Parameters<typeof run>[1], () => unknown]>([
    ["FailJob", {}, () => new FailJob("Declined")],
    ["retryIf", { retryIf: () => false }, outage],
    ["maxAttempts: 1", { maxAttempts: 1 }, outage],
  ])("%s lets the catch go on at once", async (_how, settings, createError) => {
    const report = await run(async ({ step }) => {
      await catchFrom(step, createError);
      await act(step, "invoice");
    }, settings);
    expect([log, report]).toEqual([["card", "invoice"], { end: "done", retries: 0, warnings: [] }]);
  });

  test.each<[string, (error: unknown) => unknown, string]>([
    ["returns", () => undefined, "done"],
    ["throws FailJob", () => Promise.reject(new FailJob("Given up")), "FailJob: Given up"],
  ])("a catch that %s ends the job at the first error", async (_how, react, end) => {
    const report = await run(async ({ step }) => void (await act(step, "card", 1).catch(react)));
    expect([log, report]).toEqual([["card"], { end, retries: 0, warnings: [] }]);
  });

  test("a catch may translate the error into a snooze", async () => {
    const snooze = () => Promise.reject(new SnoozeJob({ delay: { seconds: 0 } }));
    const report = await run(({ step }) => act(step, "card", 5).catch(snooze));
    expect([calls("card"), report]).toEqual([6, { end: "done", retries: 0, warnings: [] }]);
  });

  test("a fallback that is retried reads the same nested field each time", async () => {
    const mailed: string[] = [];
    await run(async ({ step }) => {
      const error = await catchFrom(step, () => outage({ payment_intent: { id: "pi_7" } }));
      await step("mail", async () => {
        await flaky("mail", 1)();
        mailed.push(`/pay/${error.payment_intent?.id}`);
      });
    });
    expect([log.join(" "), mailed]).toEqual([`${CARD} mail mail`, ["/pay/pi_7"]]);
  });

  test("a catch that reads zod's issues does not repeat its step after the fallback", async () => {
    const { end } = await run(async ({ step }) => {
      const error = await catchFrom(step, () => z.object({ id: z.uuid() }).safeParse({}).error);
      if (!(error instanceof z.ZodError)) throw error;
      await act(step, `fallback for ${error.issues.map(({ path }) => path.join()).join()}`);
      await nap(step);
    });
    expect([log.join(" "), end]).toEqual([`${CARD} fallback for id`, "done"]);
  });

  const conflict = (): Error => {
    const config = { headers: {}, url: "/seats" } as never;
    const response = { status: 409, data: { id: 7 }, headers: {}, config } as never;
    return new AxiosError("Refused", "ERR_BAD_REQUEST", config, new Map(), response);
  };

  test("a test of an unlisted class in a log line does not fail the job", async () => {
    const lines: string[] = [];
    const { end } = await run(async ({ step }) => {
      const error = await catchFrom(step, conflict);
      lines.push(error instanceof AxiosError ? `HTTP ${error.status}` : String(error));
      await act(step, "invoice");
    });
    expect([log.join(" "), end, lines[0]]).toEqual([`${CARD} invoice`, "done", "HTTP 409"]);
  });

  test.each(["pretty", "json"] as const)(
    "tslog prints the error after a wait, as %s",
    async (type) => {
      const printed: string[] = [];
      const logger = new Logger({ type: "hidden" });
      logger.attachTransport({ format: type, write: (_record, line) => void printed.push(line) });
      const { end } = await run(async ({ step }) => {
        const error = await catchFrom(step, () => Object.assign(conflict(), { pool: new Set() }));
        await nap(step);
        logger.error(error);
      });
      expect([end, printed]).toEqual(["done", [expect.stringContaining("Refused")]]);
    },
  );

  test("the catch first sees the original error, and neither it nor Error is changed", async () => {
    class SdkError extends Error {
      readonly raw = { id: 7 };
    }
    const error = new SdkError("Refused");
    const describeAll = () =>
      [error, SdkError, SdkError.prototype, Error, Error.prototype].map(
        Object.getOwnPropertyDescriptors,
      );
    const before = describeAll();
    const seen: boolean[] = [];
    await run(async ({ step }) => {
      seen.push((await catchFrom(step, () => error)) === error);
      await act(step, "invoice");
    });
    expect(seen).toEqual([true, true, true, false]);
    expect(describeAll()).toEqual(before);
    expect(Object.hasOwn(Error, Symbol.hasInstance)).toBe(false);
  });

  test.each(["No.", 404, null, undefined, false])(
    "a thrown %j is the same in the rerun",
    async (value) => {
      await run(async ({ step }) => {
        if ((await catchFrom(step, () => value)) === value) await act(step, "invoice");
      });
      expect(log.join(" ")).toBe(`${CARD} invoice`);
    },
  );

  test("isLastAttempt is still true in the rerun, if it is read before the step", async () => {
    const { end } = await run(({ job: { isLastAttempt }, step }) =>
      act(step, "card", Infinity).catch(async (error) => {
        if (isLastAttempt) await act(step, "refund");
        throw error;
      }),
    );
    expect([log.join(" "), end]).toEqual([`${CARD} refund`, "Error: Unavailable"]);
  });

  test("a brief error of the catch itself in the rerun is retried", async () => {
    const { end } = await run(async ({ step }) => {
      const error = new Error("No.");
      if ((await catchFrom(step, () => error)) !== error) await flaky("query", 2)();
      await act(step, "refund");
    });
    expect([log.join(" "), end]).toEqual([`${CARD} query query query refund`, "done"]);
  });

  test("behind a limiter, each bad item gets exactly the job's attempts", async () => {
    const failures: Record<string, number> = { 1: Infinity, 9: 3, 14: Infinity, 15: 1 };
    const { end } = await run(
      async ({ step }) => {
        const limit = pLimit(4);
        await Promise.allSettled(
          range(40).map((name) => limit(() => act(step, name, failures[name]))),
        );
        await act(step, "report");
      },
      { maxAttempts: 4 },
    );
    const repeated = range(40).flatMap((name) =>
      calls(name) === 1 ? [] : `${name}: ${calls(name)}`,
    );
    expect([end, repeated]).toEqual(["done", ["1: 4", "9: 4", "14: 4", "15: 2"]]);
  });

  test("a step that has lost a race is not retried, unless the handler awaits it again", async () => {
    const race = async (step: Step, name: string) => {
      const lost = createGate();
      const slow = step(name, () => lost.opened.then(flaky(name, 1)));
      await step.race([slow, step(`${name} fast`, () => null)]);
      lost.open();
      await nap(step, `${name} nap`);
      return { slow };
    };
    const { end } = await run(async ({ step }) => {
      await race(step, "ignored");
      await (await race(step, "rethrown")).slow;
      await (await race(step, "caught")).slow.catch(() => act(step, "invoice"));
    });
    expect([end, log.join(" ")]).toEqual(["done", "ignored rethrown rethrown caught caught"]);
  });

  test("neither a race's loser nor a step without tries runs again after a handover", async () => {
    const { end } = await run(async ({ step }) => {
      const ending = createGate();
      const late = (name: string) => () =>
        ending.opened.then(() => setImmediate()).then(flaky(name, 1));
      const final = step("final", late("final"), { maxAttempts: 1 }).catch(() => undefined);
      await step.race([step("loser", late("loser")), step("fast", () => null)]);
      await step("busy", () => {
        ending.open();
        return flaky("busy", 1, () => new SnoozeJob({ delay: { seconds: 0 } }))();
      });
      await final;
    });
    expect([end, calls("loser"), calls("final")]).toEqual(["done", 1, 1]);
  });

  test.each<[string, (step: Step) => Promise<unknown>]>([
    ["options", (step) => step("hotel", flaky("hotel", 1), { maxAttempts: 1 })],
    ["FailJob", (step) => act(step, "hotel", 1, () => new FailJob("Full"))],
  ])(
    "a parallel step is retried before the compensation for one with %s",
    async (_how, bookHotel) => {
      await run(async ({ step }) => {
        const flight = () => setTimeout(50).then(flaky("flight", 1));
        await Promise.all([bookHotel(step), step("flight", flight)]).catch(async () => {
          await act(step, "cancel");
          await act(step, "mail");
        });
      });
      expect(log.join(" ")).toBe("hotel flight flight cancel mail");
    },
  );

  test("a fallback does not wait for the loser of its race", async () => {
    const invoiced = createGate();
    const { end } = await run(async ({ step }) => {
      const card = step("card", flaky("card", 1), { maxAttempts: 1 });
      await step
        .race([card, step("slow", () => invoiced.opened)])
        .catch(() => step("invoice", invoiced.open));
    });
    expect(end).toBe("done");
  });

  test("a branch gets its refund although its neighbour fails at the same time", async () => {
    const { end } = await run(async ({ step }) => {
      const refunding = act(step, "a", Infinity).catch(async (error) => {
        await act(step, "refund");
        throw error;
      });
      await Promise.all([refunding, act(step, "b", Infinity)]);
    });
    expect([end, log.join(" ")]).toEqual(["Error: Unavailable", "a b a b a b refund"]);
  });

  test("a step is not retried after its catch saw the last attempt, if another step then succeeds", async () => {
    await run(async ({ step, job }) => {
      const label = () => setTimeout(50).then(flaky("label", 2));
      await Promise.all([act(step, "ship", 3), step("label", label)]).catch(async (error) => {
        if (job.isLastAttempt) await act(step, "refund");
        throw error;
      });
    });
    expect([calls("ship"), calls("refund")]).toEqual([3, 1]);
  });

  test("a catch may snooze although a limiter has called the next step", async () => {
    const report = await run(async ({ step }) => {
      const limit = pLimit(1);
      await Promise.all(
        ["a", "b"].map((name) => limit(() => act(step, name, name === "a" ? 5 : 0))),
      ).catch(async () => {
        await setTimeout(10);
        throw new SnoozeJob({ delay: { seconds: 0 } });
      });
    });
    expect([report, log.join(" ")]).toEqual([
      { end: "done", retries: 0, warnings: [] },
      "a a a a a a b",
    ]);
  });

  test("a sleep can still win its race against the retry of a step", async () => {
    const raced = createGate();
    await run(async ({ step }) => {
      const card = step("card", () =>
        flaky("card", 1)()
          .then(() => raced.opened)
          .then(() => "paid"),
      );
      log.push(
        String(
          await step
            .race([card, step.sleep("limit", { milliseconds: 500 })])
            .catch(() => act(step, "invoice")),
        ),
      );
      raced.open();
    });
    expect([log.at(-1), calls("invoice")]).toEqual(["undefined", 0]);
  });

  test("a step whose value cannot be stored gets no fallback", async () => {
    const { end } = await run(async ({ step }) => {
      await step("card", () => "x".repeat(2_000_000)).catch(() => act(step, "invoice"));
    });
    expect([end, log]).toEqual([expect.stringMatching(/^STEP_MISUSED/), []]);
  });

  test("with maxAttempts: 1 on the step, skipping 100 of 900 takes one run and no retry", async () => {
    let [runs, skipped] = [0, 0];
    const report = await run(async ({ step }) => {
      runs += 1;
      for (const name of range(900)) {
        const work = () => (Number(name) % 9 === 0 ? Promise.reject(outage()) : null);
        await step(name, work, { maxAttempts: 1 }).catch((error) => {
          if (!(error instanceof StepFailedError)) throw error;
          skipped += 1;
        });
      }
    });
    expect([runs, skipped, report]).toEqual([1, 100, { end: "done", retries: 0, warnings: [] }]);
  }, 60_000);
});

const fallBack: Handler = ({ step }) => act(step, "card", 1).catch(() => act(step, "invoice"));

test("the warning at the first error says how to go on at once, also on the job's page", async () => {
  const queue = createPayQueue();
  const handlers = { pay: fallBack as never };
  const first = await runHandler({ queue, name: "pay", payload: null, handlers });
  const advice = first.warnings?.[0]?.advice;
  for (const words of [
    'Step "card"',
    "FailJob",
    "retryIf",
    "{ maxAttempts: 1 }",
    "StepFailedError, with the error as its cause",
  ])
    expect(advice).toContain(words);
  expect(first).toMatchObject({ kind: "retry", step: "card", error: { status: 503 } });
  expect(first.log).toMatchObject([{ level: "warn", message: advice }]);

  log = [];
  await onWorker(db)(fallBack);
  const [{ id } = {}] = await fixture.rows("select id from queue_jobs");
  const dashboard = createDashboard({ queue, db, basePath: "/q", authorize: () => true });
  const page = await dashboard(new Request(`http://localhost/q/jobs/${String(id)}`));
  expect(await page.text()).toContain("To go on at once, throw FailJob");
  const { steps } = await createAdmin({ queue }).listSteps(db, Number(id));
  expect(steps).toMatchObject([{ name: "card", hasFailed: false }]);
});

// Otherwise a crash in the fallback would let the failed step run again, and both could succeed.
test.for([undefined, { maxAttempts: 1 }])(
  "a step's error is stored before its fallback starts (options: %j)",
  async (options) => {
    const stored: unknown[] = [];
    await onWorker(db)(async ({ step }) => {
      const card = flaky("card", Infinity);
      await (options ? step("card", card, options) : step("card", card)).catch(() =>
        step("invoice", async () => {
          stored.push(...(await fixture.rows("select name from queue_steps where kind = 'error'")));
        }),
      );
    });
    expect(stored).toEqual([{ name: "1 card" }]);
  },
);

test("runHandler goes on in the last attempt without `steps`", async () => {
  const job = { queue: createPayQueue(), name: "pay", payload: null, attempt: 3 } as const;
  const outcome = await runHandler({ ...job, handlers: { pay: fallBack as never } });
  expect([outcome.kind, log]).toEqual(["done", ["card", "invoice"]]);
});

test("runHandler keeps the progress from before a rerun", async () => {
  const pay: Handler = async (context) => {
    await context.step("first", () => context.progress({ done: 1, of: 2 }));
    await fallBack(context);
  };
  const job = { queue: createPayQueue({ maxAttempts: 1 }), name: "pay", payload: null } as const;
  const outcome = await runHandler({ ...job, handlers: { pay: pay as never } });
  expect(outcome).toMatchObject({ kind: "done", progress: { done: 1, of: 2 } });
});

test("the backoff grows with a step's failures, although other steps finish meanwhile", async () => {
  const queue = createPayQueue({ backoff: (attempt: number) => attempt * 1_000, maxAttempts: 4 });
  const job = { queue, name: "pay", payload: null, steps: createTestSteps(queue) } as const;
  const pay: Handler = async ({ step }) => {
    const limit = pLimit(2);
    await Promise.allSettled(
      range(20).map((name) => limit(() => act(step, name, name === "0" ? 9 : 0))),
    );
  };
  const delays: unknown[] = [];
  for (const _ of range(3))
    delays.push(Object(await runHandler({ ...job, handlers: { pay: pay as never } })).delayMs);
  expect(delays).toEqual([1_000, 2_000, 3_000]);
});
