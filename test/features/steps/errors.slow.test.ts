import { setTimeout as pause } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { FailJob, StepFailedError } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import pLimit from "p-limit";
import { beforeEach, describe, expect, test, vi } from "vitest";
import { createGate } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { type Flow, queue, useFlows } from "./fixture.js";

const app = useFlows();
const admin = createAdmin({ queue });
type Context = Parameters<Flow>[0];

class Declined extends Error {
  readonly code = "DECLINED";
}

let log: string[] = [];
beforeEach(() => {
  log = [];
});

/**
 * Returns a step function that throws on its first `failures` calls. An unwanted retry would then
 * succeed, which the tests can detect.
 */
const flakyFn =
  (name: string, failures = 0, isFinal = false) =>
  () => {
    log.push(name);
    if (log.filter((each) => each === name).length > failures) return name;
    throw isFinal
      ? Object.assign(new FailJob(`No ${name}.`), { code: "DECLINED" })
      : new Declined(`No ${name}.`);
  };
const runStep = ({ step }: Context, name: string, failures = 0) =>
  step(name, flakyFn(name, failures));
const decline = ({ step }: Context, name: string, failures = 1) =>
  step(name, flakyFn(name, failures, true));
const nap = ({ step }: Context, name = "nap") => step.sleep(name, { seconds: 0.001 });
const cardOrInvoice = (context: Context) =>
  decline(context, "card").catch(() => runStep(context, "invoice"));
async function withFinally(
  first: Promise<unknown>,
  last: () => Promise<unknown>,
): Promise<unknown> {
  try {
    return await first;
  } finally {
    await last();
  }
}
const repeatedSteps = () => app.fixture.spy.all("step.repeated").map(({ step }) => step);

async function run(flow: Flow): Promise<unknown> {
  await using _worker = await app.start(flow);
  return await app.result(await app.enqueue("ada", "retried"));
}

describe("a step whose final error the handler caught", () => {
  const cases: Record<string, readonly [Flow, calls: string, warned?: string[]]> = {
    "after a wait ends": [
      async (context) => [await cardOrInvoice(context), await nap(context)],
      "card invoice",
    ],
    "if there is no fallback step": [
      async (context) => [await decline(context, "card").catch(String), await nap(context)],
      "card",
    ],
    "when a later step is retried": [
      async (context) => [await cardOrInvoice(context), await runStep(context, "ship", 1)],
      "card invoice ship ship",
    ],
    "if a later step's error is wrapped without a cause": [
      async (context) => {
        await cardOrInvoice(context);
        return runStep(context, "ship", 1).catch(() => Promise.reject(new Error("Not shipped.")));
      },
      "card invoice ship ship",
    ],
    "when a parallel step is retried": [
      async (context) => {
        const gate = createGate();
        const mail = runStep(context, "mail", 1).finally(gate.open);
        const card = context.step("card", () => gate.opened.then(flakyFn("card", 1, true)));
        await Promise.allSettled([mail, card.catch(() => runStep(context, "invoice"))]);
        return mail;
      },
      "mail card mail invoice",
      ["mail"],
    ],
    "after one transient error outside steps": [
      async (context) => [await cardOrInvoice(context), await nap(context), flakyFn("query", 1)()],
      "card invoice query query",
    ],
    "if it fails after `Promise.any` has resolved": [
      ({ step }) =>
        Promise.any([
          step("fast", flakyFn("fast")),
          step("slow", () => pause(100).then(flakyFn("slow", 1))),
        ]),
      "fast slow",
    ],
    "if a parallel branch begins a step while `catch` awaits something else": [
      async (context) => {
        const pay = decline(context, "card").catch(async (error) => {
          if (error instanceof Error && log.includes("invoice"))
            await waitUntil("the mail is sent", () => log.includes("mail"));
          return runStep(context, "invoice");
        });
        return Promise.all([
          pay,
          context.step.job("child", "x").then(() => runStep(context, "mail")),
        ]);
      },
      "card invoice mail",
    ],
    "after a failed commit": [
      async (context) => [await cardOrInvoice(context), await context.commit(flakyFn("commit", 1))],
      "card invoice commit commit",
    ],
    "in `Promise.any`": [
      async (context) => {
        await Promise.any([decline(context, "a"), runStep(context, "b")]);
        return nap(context);
      },
      "a b",
    ],
    "on replay of a loop that reuses its name": [
      async (context) => {
        for (let round = 0; ; round += 1) {
          if (await decline(context, "poll", 2).catch(() => false)) return nap(context);
          await nap(context, `round ${round}`);
        }
      },
      "poll poll poll",
    ],
    "if the handler branches on the error code": [
      async (context) => {
        await decline(context, "card").catch((error) =>
          runStep(context, error.code === "DECLINED" ? "invoice" : "alert"),
        );
        return nap(context);
      },
      "card invoice",
    ],
  };

  test.for(Object.entries(cases))(
    "does not run again when the handler is replayed (%s)",
    async ([, [flow, calls, warned = []]]) => {
      await run(async (context) => JSON.stringify(await flow(context)) ?? "");
      expect([log.join(" "), repeatedSteps()]).toEqual([calls, warned]);
    },
  );

  test.for([
    ["a time-out", ({ step }: Context) => step.waitFor("approved", "ada", { seconds: 0.001 })],
    ["a failed child", ({ step }: Context) => step.job("child", "x").catch(() => undefined)],
  ] as const)("is not rerun when the job is requeued after %s", async ([, fails]) => {
    let isFixed = false;
    const flow: Flow = async (context) => {
      const paid = await cardOrInvoice(context);
      if (!isFixed && !(await fails(context))) throw new FailJob("It did not come.");
      return paid;
    };
    await using _worker = await app.start(flow, () => Promise.reject(new Error("No.")));
    const id = await app.enqueue();
    await app.error(id);
    isFixed = true;
    await admin.requeue(app.fixture.db, id);
    expect([await app.result(id), log]).toEqual(["invoice", ["card", "invoice"]]);
  });

  test("is not rerun if a deploy adds a step to the `catch` block", async () => {
    let isDeployed = false;
    await run(async (context) => {
      await decline(context, "card").catch(async () => {
        if (isDeployed) await runStep(context, "audit");
        await runStep(context, "invoice");
      });
      isDeployed = true;
      await nap(context);
      return null;
    });
    expect([log.join(" "), repeatedSteps()]).toEqual(["card invoice audit", []]);
  });

  test("replays a query error with its SQLSTATE", async () => {
    const codes = new Set<unknown>();
    await run(async (context) => {
      await context.step
        .commit("divide", (tx) => tx.execute(sql`select 1 / 0`))
        .catch((error) => codes.add(error.cause.code));
      await nap(context);
      return null;
    });
    expect(app.fixture.spy.all("step.errored")).toHaveLength(3);
    expect([...codes]).toEqual(["22012"]);
  });

  test("has its error stored before the fallback step starts", async () => {
    const observed = await run((context) =>
      decline(context, "card").catch(() => context.step("invoice", () => app.recordedSteps())),
    );
    expect(observed).toEqual(["1 card"]);
  });
});

describe("a step's error that ends the attempt", () => {
  const cases: Record<string, (error: unknown) => unknown> = {
    rethrows: (error) => error,
    "wraps the error as a cause": (cause) => new Error("Unpaid.", { cause }),
    "throws a new error": () => new Error("Unpaid."),
  };

  test.for(Object.entries(cases))(
    "does not run the step again after its fallback (the handler %s)",
    async ([, toThrow]) => {
      await using _worker = await app.start((context) =>
        runStep(context, "card", 3).catch(async (error) => {
          await runStep(context, "refund");
          await nap(context);
          throw toThrow(error);
        }),
      );
      await app.error(await app.enqueue("ada", "retried"));
      expect(log.join(" ")).toBe("card card card refund");
    },
  );

  test("retries every step that failed in Promise.allSettled, before the next step", async () => {
    await run(async (context) => {
      const results = await Promise.allSettled(["a", "b"].map((name) => runStep(context, name, 1)));
      await runStep(context, "report");
      if (results.some(({ status }) => status === "rejected")) throw new Error("Some have failed.");
      return null;
    });
    expect([log.join(" "), repeatedSteps()]).toEqual(["a b a b report", ["a", "b"]]);
  });

  test("fails the job if the handler rethrows the first of several final errors", async () => {
    await using _worker = await app.start(async (context) => {
      const errors: unknown[] = [];
      for (const name of ["a", "b", "c"])
        await runStep(context, name, 99).catch((error) => errors.push(error));
      throw errors[0];
    });
    expect(await app.error(await app.enqueue("ada", "retried"))).toMatchObject({ step: "a" });
    expect(log.join(" ")).toBe("a a a b b b c");
  });

  test("retries each failed step if the handler counts failures, and then throws", async () => {
    const result = await run(async (context) => {
      let failures = 0;
      for (const name of ["a", "b"]) await runStep(context, name, 1).catch(() => (failures += 1));
      if (failures > 0) throw new Error("Some have failed.");
      return "all";
    });
    expect([result, log.join(" ")]).toEqual(["all", "a a b b"]);
  });

  test("names the step after `finally`, and a requeue gives it new attempts", async () => {
    await using _worker = await app.start((context) =>
      withFinally(runStep(context, "card", 5), () => runStep(context, "log")),
    );
    const id = await app.enqueue("ada", "retried");
    expect(await app.error(id)).toMatchObject({ step: "card" });
    expect(log.join(" ")).toBe("card card card log");
    await admin.requeue(app.fixture.db, id);
    expect([await app.result(id), log.join(" ")]).toEqual([
      "card",
      "card card card log card card card",
    ]);
  });
});

test("a database error while recording a successful step fails the job without running its fallback step", async () => {
  await app.fixture.rows("alter table queue_steps add constraint no_card check (name <> 'card')");
  await using _worker = await app.start((context) =>
    runStep(context, "card").catch(() => runStep(context, "invoice")),
  );
  const error = await app.error(await app.enqueue());
  await app.fixture.rows("alter table queue_steps drop constraint no_card");
  expect([error.code, log]).toEqual(["23514", ["card"]]);
});

test("when one of several parallel steps throws, all run their `finally` and free their p-limit slots", async () => {
  const limit = pLimit(2);
  let finallyCount = 0;
  const runLimitedStep = (context: Context, name: string) =>
    limit(() => runStep(context, name, name === "0" ? 1 : 0).finally(() => (finallyCount += 1)));
  const names = Array.from({ length: 10 }, (_, at) => `${at}`);
  expect(
    await run((context) => Promise.all(names.map((name) => runLimitedStep(context, name)))),
  ).toEqual(names);
  expect([finallyCount, limit.activeCount, log.length]).toEqual([20, 0, 11]);
});

test("p-limit starts no step after one throws, and causes no warning", async () => {
  const limit = pLimit(1);
  await run(async (context) => {
    const all = Promise.all(
      ["a", "b"].map((name) => limit(() => runStep(context, name, name === "a" ? 1 : 0))),
    );
    return all.catch((error) => Promise.resolve().then(() => Promise.reject(error)));
  });
  expect([log.join(" "), repeatedSteps()]).toEqual(["a a b", []]);
});

describe("a step with retry options", () => {
  const backoff = { seconds: 0.001 };

  test("retries with the same idempotency key, without throwing the intermediate errors to the handler", async () => {
    const tries: unknown[] = [];
    await using _worker = await app.start(({ step }) =>
      step(
        "card",
        (key, { attempt }) => {
          tries.push([key, attempt]);
          return flakyFn("card", 2)();
        },
        { maxAttempts: 3, backoff },
      ).catch(() => "caught"),
    );
    expect(await app.result(await app.enqueue())).toBe("card");
    expect(tries).toEqual([1, 2, 3].map((attempt) => [(tries[0] as string[])[0], attempt]));
    expect(app.fixture.spy.all("job.waits")).toHaveLength(2);
    expect(await app.recordedSteps()).toEqual(["card", "card"]);
  });

  test("once out of attempts, throws the same StepFailedError on every replay without running again", async () => {
    const observed = new Set<string>();
    await run(async (context) => {
      await context.step("card", flakyFn("card", 2), { maxAttempts: 2, backoff }).catch((error) => {
        const { step, attempts, message, cause } = error as StepFailedError;
        observed.add(
          [
            error instanceof StepFailedError,
            step,
            attempts,
            message,
            (cause as Declined).code,
          ].join(),
        );
      });
      await nap(context);
      return flakyFn("outside", 1)();
    });
    expect([...observed]).toEqual([
      'true,card,2,Step "card" has failed 2 times: No card.,DECLINED',
    ]);
    expect([log.join(" "), repeatedSteps()]).toEqual(["card card outside outside", []]);
  });

  test("fails the job immediately if its failure is uncaught, and gets new attempts on requeue", async () => {
    await using _worker = await app.start(({ step }) =>
      step("card", flakyFn("card", 3), { maxAttempts: 2, backoff }),
    );
    const id = await app.enqueue("ada", "retried");
    expect(await app.error(id)).toMatchObject({ name: "StepFailedError", step: "card" });
    expect(log).toHaveLength(2);
    await admin.requeue(app.fixture.db, id);
    expect([await app.result(id), log.length]).toEqual(["card", 4]);
  });

  test("sets `job.isLastAttempt` during the step's last attempt", async () => {
    const observed: boolean[] = [];
    await run(({ step, job }) =>
      step("card", () => observed.push(job.isLastAttempt) && flakyFn("card", 1)(), {
        maxAttempts: 2,
        backoff,
      }),
    );
    expect(observed).toEqual([false, true]);
  });

  test("passes the original error to retryIf", async () => {
    const retryIf = vi.fn<(error: unknown) => boolean>((error) => !(error instanceof Declined));
    const attempts = await run(({ step }) =>
      step("card", flakyFn("card", 1), { retryIf }).catch((error) => error.attempts),
    );
    expect(attempts).toBe(1);
    expect(retryIf).toHaveBeenCalledWith(expect.any(Declined), { attempt: 1, maxAttempts: 3 });
  });

  test("rolls back and retries a `step.commit` that times out", async () => {
    await app.fixture.rows("create table tries (attempt int)");
    await run(({ step }) =>
      step.commit(
        "write",
        async (tx, { attempt }) => {
          await tx.execute(sql`insert into tries values (${attempt})`);
          if (attempt === 1) await tx.execute(sql`select pg_sleep(20)`);
          return null;
        },
        { timeout: { milliseconds: 500 }, backoff, maxAttempts: 10 },
      ),
    );
    expect(await app.fixture.rows("select from tries where attempt > 1")).toHaveLength(1);
    expect(await app.fixture.rows("select from tries where attempt = 1")).toEqual([]);
    expect(app.fixture.spy.all("step.errored")[0]).toMatchObject({
      error: { name: "TimeoutError" },
    });
  });

  test("is still retried if the handler returns without awaiting it", async () => {
    await run(({ step }) => {
      void step("mail", flakyFn("mail", 1), { backoff });
      return null;
    });
    expect(log).toEqual(["mail", "mail"]);
  });

  test.for([
    [{ maxAttempts: 0 }, 'step("card"): maxAttempts must be a number from 1'],
    [{ retries: 3 }, "retries"],
    [{ backoff: 5 }, 'step("card"): backoff must be'],
    [{ timeout: {} }, 'step("card"): timeout must be a duration, such as { seconds: 30 }'],
  ] as const)("rejects the options %j before running the step", async ([options, message]) => {
    await using _worker = await app.start(({ step }) =>
      step("card", flakyFn("card"), options as never),
    );
    expect((await app.error(await app.enqueue())).message).toContain(message);
    expect(log).toEqual([]);
  });
});
