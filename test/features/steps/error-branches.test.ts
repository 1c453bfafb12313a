/** A `catch` takes the same branch in every run, or its step runs again, or the job is refused. */
import { Console } from "node:console";
import { PassThrough } from "node:stream";
import { setImmediate } from "node:timers/promises";
import { inspect } from "node:util";
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import pLimit from "p-limit";
import { afterAll, afterEach, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { importRelease, PREVIOUS_VERSION } from "../../compatibility/releases.js";
import { openFixture } from "../../support/fixture.js";
import type { Caught } from "./catching.js";

const fixture = await openFixture();
const { db, spy } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

class PaymentError extends Error {}
class CardDeclined extends PaymentError {
  isFinal(): boolean {
    return true;
  }
}
class RateLimited extends Error {}

const definition = { payload: z.null(), maxAttempts: 1 };
const jobs = { pay: defineJob(definition) };
const queue = createQueue({ jobs });
const admin = createAdmin({ queue });
type Handler = HandlerFor<typeof queue, "pay", typeof db>;
type Step = Parameters<Handler>[0]["step"];
type Classes = NonNullable<Parameters<typeof createQueue>[0]["errorClasses"]>;

/** The callbacks that have run, with what they were given. */
let log: unknown[] = [];
beforeEach(() => {
  log = [];
});

const throwing = (error: unknown) => (): Promise<never> => {
  log.push("card");
  return Promise.reject(error);
};
/** Resolves to the step's error. A step with options has it as the cause of its own. */
const charge = (step: Step, error: unknown, hasOptions = false): Promise<Caught> =>
  hasOptions
    ? step("card", throwing(error), { maxAttempts: 1 }).catch(({ cause }) => cause)
    : step("card", throwing(error)).catch((caught) => caught);
const mail = (step: Step, text: unknown) => step("mail", () => void log.push(text));
const nap = (step: Step) => step.sleep("nap", { days: 1 });

/** One job. Each call runs it once, ending its sleep or requeuing it first, and says how it ended. */
type Runner = (handler: Handler, errorClasses?: Classes) => Promise<string>;

function inKit(): Runner {
  const steps = createTestSteps(queue);
  return async (pay, errorClasses) => {
    steps.pass({ days: 1 });
    const job = { name: "pay", payload: null, handlers: { pay: pay as never }, steps } as const;
    const outcome = await runHandler({ ...job, queue: createQueue({ jobs, errorClasses }) });
    const { code, message } = Object(Object(outcome).error);
    return outcome.kind === "fail" ? `${code}: ${message}` : outcome.kind;
  };
}

type Config = Parameters<typeof createWorker>[0];

function inDatabase(run: (config: Config, ended: Promise<unknown>) => Promise<unknown>): Runner {
  let id: number | undefined;
  return async (pay, errorClasses) => {
    id ??= (await queue.enqueueNow(db, "pay", null)).id;
    await fixture.rows("update queue_steps set due_at = now() where kind = 'sleep'");
    await admin.requeueMany(db, [id]);
    await admin.runNow(db, id);
    let end: (how: string) => void = () => {};
    const ended = new Promise<string>((resolve) => (end = resolve));
    const event = (each: Caught): void => {
      if (each.type === "job.failed") end(`${each.error.code}: ${each.error.message}`);
      else if (each.type === "job.waits") end("wait");
      else if (each.type === "job.done") end("done");
    };
    const instrumentation = [{ event }, spy.listener];
    const config = {
      queue: createQueue({ jobs, errorClasses }),
      db,
      handlers: { pay },
      instrumentation,
    };
    await run(config as never, ended);
    return ended;
  };
}

const onWorker = (): Runner =>
  inDatabase(async (config, ended) => {
    await using worker = createWorker(config);
    await worker.start();
    await ended;
  });
const onDrain = (): Runner =>
  inDatabase((config) =>
    createDrain({
      ...config,
      maxDuration: { minutes: 5 },
      longestRun: { pay: { seconds: 1 } },
    } as never).now(),
  );

/** Runs the job until it no longer waits. */
async function finish(run: Runner, ...args: Parameters<Runner>): Promise<string> {
  const end = await run(...args);
  return end === "wait" ? run(...args) : end;
}

type Read = (error: Caught) => unknown;
/** The places in which a handler can look at the error. Each mails what it has read. */
const PLACES: Record<string, (error: unknown, read: Read) => Handler> = {
  "before a wait":
    (error, read) =>
    async ({ step }) => {
      const seen = read(await charge(step, error));
      await nap(step);
      await mail(step, seen);
    },
  "after another step":
    (error, read) =>
    async ({ step }) => {
      const caught = await charge(step, error);
      await step("audit", () => null);
      const seen = read(caught);
      await nap(step);
      await mail(step, seen);
    },
  "in a cause":
    (cause, read) =>
    async ({ step }) => {
      const seen = read((await charge(step, new Error("Not paid.", { cause }))).cause);
      await nap(step);
      await mail(step, seen);
    },
  "from a step with options":
    (error, read) =>
    async ({ step }) => {
      const seen = read(await charge(step, error, true));
      await nap(step);
      await mail(step, seen);
    },
};
const beforeWait = PLACES["before a wait"] as (typeof PLACES)[string];
const onlyAfterWait =
  (error: unknown, read: Read): Handler =>
  async ({ step }) => {
    const caught = await charge(step, error);
    await nap(step);
    await step("mail", () => void log.push(read(caught)));
  };

const isDeclined: Read = (error) => error instanceof CardDeclined;
const LIST_IT = /^STEP_MISUSED: .*step "card".*errorClasses: \{ CardDeclined \}/;
const withFields = (fields: object): Error => Object.assign(new Error("No."), fields);
/** Ends the first run, as a deploy or a busy drain would: the handler asks for no wait. */
function handOverOnce(): (step: Step) => Promise<unknown> {
  let isFirst = true;
  return (step) =>
    step("busy", () => {
      if (!isFirst) return;
      isFirst = false;
      throw new SnoozeJob({ delay: { seconds: 0 } });
    });
}
/** Calls a step that depends on the error, and another one after a wait. */
const branching =
  (error: unknown, read: Read): Handler =>
  async ({ step }) => {
    const seen = read(await charge(step, error));
    await step(`note ${String(seen)}`, () => void log.push(seen));
    await nap(step);
    await mail(step, seen);
  };
const mails = (): unknown[] => log.filter((each) => each !== "card");

describe.each([
  ["the test kit", inKit],
  ["a worker", onWorker],
  ["a drain", onDrain],
])("on %s", (_, start) => {
  test.each(Object.entries({ ...PLACES, "only after a wait": onlyAfterWait }))(
    "a test of an unlisted class %s is refused, and the job finishes once it is listed",
    async (_place, createHandler) => {
      const [run, handler] = [start(), createHandler(new CardDeclined("No."), isDeclined)];
      expect(await finish(run, handler)).toMatch(LIST_IT);
      expect(await finish(run, handler), "without the fix").toMatch(LIST_IT);
      expect(mails()).toEqual([]);
      expect(await finish(run, handler, { CardDeclined })).toBe("done");
      expect(mails()).toEqual([true]);
    },
  );

  test.each(Object.entries(PLACES))(
    "a nested field that is read %s keeps its value",
    async (_place, createHandler) => {
      const error = withFields({ decline: { reason: "stolen" } });
      const handler = createHandler(error, ({ decline }) => decline?.reason);
      expect([await finish(start(), handler), log]).toEqual(["done", ["card", "stolen"]]);
    },
  );

  test("a field that holds an error keeps that error's class", async () => {
    const handler = beforeWait(withFields({ original: new CardDeclined() }), (e) =>
      isDeclined(e.original),
    );
    expect([await finish(start(), handler, { CardDeclined }), log]).toEqual([
      "done",
      ["card", true],
    ]);
  });

  const item = { sku: 7 };
  test.each<[string, object, Read]>([
    ["a Map", { seats: new Map([[1, 2]]) }, (e) => e.seats?.size === 1],
    ["a bigint", { by: { cents: 5n } }, (e) => e.by?.cents === 5n],
    ["a credential", { by: { token: "planted" } }, (e) => e.by?.token === "planted"],
    ["a request", { config: { timeout: 5 } }, (e) => e.config?.timeout === 5],
    ["an error in a list", { tries: [new TypeError()] }, (e) => e.tries?.[0] instanceof TypeError],
    ["an object's identity", { item }, (e) => e.item === item],
    ["a constructor", { cause: new RateLimited() }, (e) => e.cause.constructor === RateLimited],
    [
      "the end of a long body",
      { response: { status: 502, data: `${"x".repeat(200_000)}declined` } },
      (e) => e.response.data.endsWith("declined"),
    ],
  ])("the step runs again if the branch depends on %s", async (_what, fields, read) => {
    const [run, handler] = [start(), branching(withFields(fields), read)];
    expect([await finish(run, handler), log]).toEqual(["done", ["card", true, "card", true]]);
  });

  test("a TypeError in a replay's catch does not repeat the step after its fallback", async () => {
    let runs = 0;
    const handler = branching(new CardDeclined(), (error) => {
      const isError = error instanceof Error;
      if ((runs += 1) === 2) throw new TypeError("fetch failed");
      return isError;
    });
    expect([await finish(start(), handler), log]).toEqual([
      expect.stringContaining("fetch failed"),
      ["card", true],
    ]);
  });

  test("instanceof Error passes for a class whose base has no constructor of its own", async () => {
    function Base(): void {}
    Base.prototype = new Error("base");
    class Locked extends (Base as unknown as ErrorConstructor) {}
    const handler = branching(new Locked(), (error) => error instanceof Error);
    expect([await finish(start(), handler), log]).toEqual(["done", ["card", true, true]]);
  });

  test("a field that was not stored is refused, and the job finishes without that read", async () => {
    const [run, error] = [start(), withFields({ decline: { reason: "stolen" } })];
    const end = await finish(
      run,
      onlyAfterWait(error, ({ decline }) => decline?.reason),
    );
    expect(end).toMatch(/^STEP_MISUSED: .*reads decline from the error of step "card"/);
    expect(await run(onlyAfterWait(error, ({ message }) => message))).toBe("done");
    expect(log).toEqual(["card", "No."]);
  });
});

describe("a class", () => {
  test("is refused before the next step starts", async () => {
    const end = await inKit()(async ({ step }) => {
      if (isDeclined(await charge(step, new CardDeclined()))) await mail(step, "declined");
    });
    expect([end, log]).toEqual([expect.stringMatching(LIST_IT), ["card"]]);
  });

  test("is refused in a process that has never seen it thrown, even if the handler catches that", async () => {
    const run = inKit();
    await run(onlyAfterWait(new CardDeclined(), isDeclined));
    const Redeployed = class CardDeclined extends Error {};
    const end = await run(async ({ step }) => {
      const error = await charge(step, undefined);
      await (async () => error instanceof Redeployed)().catch(() => mail(step, "outage"));
    });
    expect([end, log]).toEqual([expect.stringMatching(LIST_IT), ["card"]]);
  });

  test("is refused if it does not extend Error", async () => {
    class Refusal {
      readonly code = 402;
    }
    const handler = beforeWait(new Refusal(), (error) => error instanceof Refusal);
    expect(await inKit()(handler)).toContain("errorClasses: { Refusal }");
  });

  test("can be listed as a superclass while the job waits", async () => {
    const handler = onlyAfterWait(new CardDeclined(), (error) => error instanceof PaymentError);
    const run = inKit();
    expect(await finish(run, handler)).toContain("errorClasses: { PaymentError }");
    expect([await run(handler, { PaymentError }), log]).toEqual(["done", ["card", true]]);
  });

  test("is not mistaken for a listed one of the same name", async () => {
    const other = new (class CardDeclined extends Error {})();
    await finish(inKit(), beforeWait(other, isDeclined), { CardDeclined });
    expect(mails()).toEqual([false]);
  });

  test.each([false, true])(
    "stays false if it only shares its name, even once it is listed (options: %s)",
    async (hasOptions) => {
      const other = new (class CardDeclined extends Error {})();
      const handler: Handler = async ({ step }) => {
        const seen = isDeclined(await charge(step, other, hasOptions));
        await nap(step);
        await mail(step, seen);
      };
      for (const listed of [{}, { CardDeclined }] as Classes[]) {
        const run = inKit();
        expect([await run(handler), await run(handler, listed)]).toEqual(["wait", "done"]);
      }
      expect(mails()).toEqual([false, false]);
    },
  );

  test("is refused if it is unlisted, and a field holds its instance", async () => {
    const error = withFields({ original: new CardDeclined() });
    expect(await inKit()(beforeWait(error, (e) => isDeclined(e.original)))).toMatch(LIST_IT);
  });

  test.each(Object.entries({ "before a wait": beforeWait, "after a wait": onlyAfterWait }))(
    "is kept for Zod's errors, tested %s",
    async (_, createHandler) => {
      const { error } = z.string().safeParse(1);
      const handler = createHandler(error, (e) => [
        e instanceof z.ZodError,
        e instanceof z.ZodType,
      ]);
      const end = await finish(inKit(), handler, { ZodError: z.ZodError });
      expect([end, log]).toEqual(["done", ["card", [true, false]]]);
    },
  );

  test("is refused if the handler tests it after awaiting something else", async () => {
    const end = await inKit()(async ({ step }) => {
      const error = await charge(step, new CardDeclined());
      await setImmediate();
      await mail(step, isDeclined(error));
    });
    expect([end, log]).toEqual([expect.stringMatching(LIST_IT), ["card"]]);
  });

  test.each<[string, (error: unknown) => Handler, unknown]>([
    [
      "in its step",
      (error) =>
        async ({ step }) =>
          void (await step("push", () => !isDeclined(error))),
      "done",
    ],
    ["without steps", (error) => async () => void isDeclined(error), "done"],
    [
      "as its step's error",
      (error) => beforeWait(error, isDeclined),
      expect.stringMatching(LIST_IT),
    ],
  ])(
    "need not be listed for a job whose error another job tests %s",
    async (_, createOther, otherEnd) => {
      const error = new CardDeclined();
      let other: Promise<string> | undefined;
      let start = (): void => {};
      const started = new Promise<void>((resolve) => (start = resolve)).then(() =>
        inKit()(createOther(error)),
      );
      const end = await inKit()(async ({ step }) => {
        await charge(step, error);
        await step("from cache", async () => {
          await setImmediate();
          start();
          other = started;
          await started;
        });
        await mail(step, "reported");
      });
      expect([end, await other, mails()]).toEqual(["done", otherEnd, ["reported"]]);
    },
  );

  test("need not be listed if the handler logs the error without stack traces", async () => {
    const { stackTraceLimit } = Error;
    onTestFinished(() => void (Error.stackTraceLimit = stackTraceLimit));
    Error.stackTraceLimit = 0;
    let runs = 0;
    const end = await inKit()(async ({ step }) => {
      runs += 1;
      inspect(await charge(step, new CardDeclined()));
      await mail(step, Error.stackTraceLimit);
    });
    expect([end, runs, log]).toEqual(["done", 1, ["card", 0]]);
  });

  const silent = new Console(new PassThrough().resume());
  test.each<[string, Read, unknown]>([
    ["tests another class", (error) => error instanceof RateLimited, false],
    ["tests a built-in class", (error) => error instanceof Error, true],
    ["reads the class's name", (error) => error.constructor.name, "CardDeclined"],
    ["logs the error", (error) => silent.log(error), undefined],
    ["inspects the error", (error) => silent.dir(error), undefined],
  ])("need not be listed if the handler %s", async (_, read, seen) => {
    const end = await finish(inKit(), beforeWait(new CardDeclined(), read));
    expect([end, log]).toEqual(["done", ["card", seen]]);
  });

  test("need not be listed if no step follows, even if a limiter calls one", async () => {
    const limit = pLimit(1);
    const end = await inKit()(async ({ step }) => {
      const pay = async (): Promise<void> => {
        if (isDeclined(await charge(step, new CardDeclined()))) throw new FailJob("Declined.");
      };
      await Promise.all([limit(pay), limit(() => step("other", () => null))]);
    });
    expect(end).toMatch(/: Declined\.$/);
  });
});

describe("a nested field", () => {
  const SECRET = "planted-secret";
  const long = "x".repeat(5_000);
  const config = { method: "post", url: `/pay?key=${SECRET}`, headers: { "x-pin": SECRET } };

  test.each<[string, object, Read, unknown]>([
    ["a list", { errors: [{ code: 7 }] }, (e) => e.errors?.some((each: Caught) => each.code), true],
    ["the keys of an object", { by: { b: 1, a: 2 } }, (e) => Object.keys(e.by ?? {}), ["b", "a"]],
    ["a frozen object", { by: Object.freeze({ a: 1 }) }, (e) => e.by?.a, 1],
    [
      "a destructured object",
      { by: { a: 1 } },
      ({ by, ...rest }) => [by, rest.by],
      [{ a: 1 }, undefined],
    ],
    ["an object that was logged", { by: { a: 1 } }, (e) => JSON.stringify(e) && e.by?.a, 1],
    ["a list that is then changed", { ids: [{ a: 1 }, { a: 2 }] }, (e) => e.ids?.shift(), { a: 1 }],
    ["a cause that is no error", { cause: { status: 402 } }, (e) => e.cause?.status, 402],
    ["another error", { parent: new TypeError("Inner.") }, (e) => e.parent?.message, "Inner."],
    ["a long text", { body: long }, (e) => e.body, long],
    ["a Date", { retry: { at: new Date(5) } }, (e) => e.retry?.at, new Date(5)],
    ["Headers", { headers: new Headers({ age: "7" }) }, (e) => e.headers?.get("Age"), "7"],
    ["a response without a status", { response: { a: 1 } }, (e) => e.response, { a: 1 }],
    ["the method of a request", { config }, (e) => e.config?.method, "post"],
  ])("keeps %s", async (_, fields, read, seen) => {
    const end = await finish(inKit(), beforeWait(withFields(fields), read));
    expect([end, log]).toEqual(["done", ["card", seen]]);
  });

  test.each<[string, Read]>([
    ["a request's settings", (e) => e.config?.baseURL],
    ["a request's header", (e) => e.config?.headers["x-pin"]],
    ["the response's URL", (e) => e.response.url],
    ["every property", (e) => JSON.stringify(e, Object.getOwnPropertyNames(e))],
  ])("neither fails the job nor repeats its step if the handler logs %s", async (_, read) => {
    const response = { status: 404, url: "/pay" };
    const error = withFields({ config: { ...config, baseURL: "/" }, response, by: { a: 1 } });
    const end = await finish(
      inKit(),
      beforeWait(error, (e) => void read(e)),
    );
    expect([end, log]).toEqual(["done", ["card", undefined]]);
  });

  test("is not refused if a handover came before its first read", async () => {
    const [run, handOver] = [inKit(), handOverOnce()];
    const handler: Handler = async ({ step }) => {
      const error = await charge(step, withFields({ by: { a: 1 } }));
      await handOver(step);
      await step("audit", () => void error.by?.a);
      await nap(step);
      await mail(step, error.by?.a);
    };
    const ends = [await run(handler), await run(handler), await run(handler)];
    expect(ends).toEqual(["snooze", "wait", "done"]);
  });

  test("is refused after a wait, even if a step came before that wait", async () => {
    const end = await finish(inKit(), async ({ step }) => {
      const error = await charge(step, withFields({ by: { a: 1 } }));
      await step("audit", () => null);
      await nap(step);
      await mail(step, error.by?.a);
    });
    expect([end, log]).toEqual([expect.stringMatching(/^STEP_MISUSED: .*reads by /), ["card"]]);
  });

  test("can be fetched again by requeuing from its step, as the refusal says", async () => {
    const [run, error] = [onWorker(), withFields({ seats: new Set([1]) })];
    expect(
      await finish(
        run,
        onlyAfterWait(error, (e) => e.seats?.size),
      ),
    ).toContain('--from "card"');
    const [{ id } = {}] = await fixture.rows("select id from queue_jobs");
    await admin.requeue(db, Number(id), { from: "card" });
    await finish(run, async ({ step }) => {
      const size = await step("card", () => throwing(error)().catch((e): number => e.seats.size));
      await mail(step, size);
    });
    expect(mails()).toEqual([1]);
  });

  test("is stored only if it is read by name, and without credentials", async () => {
    const by = {
      reason: "stolen",
      apiKey: SECRET,
      "set-cookie": [SECRET],
      request: { body: SECRET },
    };
    const error = withFields({ by, config, unread: { note: SECRET } });
    const read: Read = (e) => [JSON.stringify(e), inspect(e), { ...e }, e.by, e.config?.url];
    expect(await onWorker()(beforeWait(error, read))).toBe("wait");
    const stored = JSON.stringify(await fixture.rows("select value from queue_steps"));
    expect(stored).toContain("stolen");
    expect(stored).not.toContain(SECRET);
  });

  test("is the same object in the first run, in the same error, which logs as before", async () => {
    const item = { sku: 7 };
    const error = Object.assign(new CardDeclined("No.", { cause: { a: 1 } }), { item });
    const print = (): unknown[] => [inspect(error), JSON.stringify(error)];
    const before = print();
    await inKit()(async ({ step }) => {
      const caught = await charge(step, error);
      await mail(step, [caught === error, caught.item === item, ...print()]);
    });
    expect(mails()).toEqual([[true, true, ...before]]);
  });

  test("is stored for each of the jobs that share an error", async () => {
    const handler = beforeWait(withFields({ by: { a: 1 } }), (e) => e.by?.a);
    await Promise.all([inKit(), inKit(), inKit()].map((run) => finish(run, handler)));
    expect(mails()).toEqual([1, 1, 1]);
  });
});

test("a handler with a NaN value and a wait that it never awaits is not refused", async () => {
  const end = await finish(inKit(), async ({ step }) => {
    void step.sleep("deadline", { days: 7 });
    await mail(step, await step("average", () => Number.NaN));
  });
  expect([end, log]).toEqual(["done", [null]]);
});

describe(`an error that ${PREVIOUS_VERSION} has stored`, () => {
  async function storeWithPreviousRelease(handler: Handler): Promise<Runner> {
    const release = await importRelease(PREVIOUS_VERSION);
    const old = release.queue.createQueue({ jobs: { pay: release.queue.defineJob(definition) } });
    let isUpgraded = false;
    const run = inDatabase(async (config, ended) => {
      await using worker = isUpgraded
        ? createWorker(config)
        : release.worker.createWorker({ ...config, queue: old } as never);
      await worker.start();
      await ended;
    });
    expect(await run(handler)).toBe("wait");
    isUpgraded = true;
    return run;
  }

  test("gets its class and methods once the class is listed, and is refused until then", async () => {
    const handler = beforeWait(new CardDeclined(), (e) => e instanceof CardDeclined && e.isFinal());
    const run = await storeWithPreviousRelease(handler);
    expect(await run(handler)).toMatch(LIST_IT);
    expect([await run(handler, { CardDeclined }), log]).toEqual(["done", ["card", true]]);
  });

  test("runs its step again if the branch depends on a nested field", async () => {
    const handler = branching(withFields({ by: { a: 1 } }), (e) => e.by?.a);
    const run = await storeWithPreviousRelease(handler);
    const earlier = spy.all("step.repeated").length;
    expect([await run(handler), log]).toEqual(["done", ["card", 1, "card", 1]]);
    expect(spy.all("step.repeated").slice(earlier)).toMatchObject([{ step: "card" }]);
  });

  test("runs its step again if a listed class of the same name leads to another step", async () => {
    const handler = branching(new (class CardDeclined extends Error {})(), isDeclined);
    const run = await storeWithPreviousRelease(handler);
    expect(await run(handler, { CardDeclined })).toBe("done");
    expect(log).toEqual(["card", false, "card", false]);
  });

  test("replays without the nested field that was read, and warns", async () => {
    const handler = beforeWait(withFields({ by: { a: 1 } }), (e) => e.by?.a);
    const run = await storeWithPreviousRelease(handler);
    const earlier = spy.all("step.error_field_dropped").length;
    expect([await run(handler), log]).toEqual(["done", ["card", undefined]]);
    expect(spy.all("step.error_field_dropped").slice(earlier)).toMatchObject([{ field: "by" }]);
  });
});
