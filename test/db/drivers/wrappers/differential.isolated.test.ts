/**
 * `commit` behaves like the app's own `db.transaction`, however the app has wrapped its database.
 * Each case runs the same callbacks through both, on separate pools, and compares the results.
 *
 * On Drizzle 1.0:
 * `npm run test:matrix -- drizzle-1.0 drizzle-1.0-pg --project isolated drivers/wrappers`
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { inspect, isDeepStrictEqual } from "node:util";
import pg from "pg";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { createGate } from "../../../support/fixture.js";
import { type App, openSite, type Site, waitUntilIdle, withApp } from "./app.js";
import { CALLBACKS, type Callback } from "./callbacks.js";
import { CALLERS, type Caller, type Outcome, runInTransaction, withWorker } from "./callers.js";
import { DRIVER_SHAPES, onClient, onPool } from "./driver-shapes.js";
import {
  asRestrictedRole,
  conflictAndRetry,
  DRIZZLE_SHAPES,
  onDb,
  onSession,
} from "./drizzle-shapes.js";
import { buildWrite, takeRows, write } from "./ledger.js";
import type { Interceptor, Shape } from "./shape.js";
import { STACKS, type Tx } from "./stacks.js";
import { TIMEOUTS, type Timeout } from "./timeouts.js";

const WARM_UP_COMMITS = 3;
const WRITTEN_ONCE = ["first", "second", "deferred trigger"].map(
  (label) => `${label} | none | read committed`,
);
const ANY_ERROR = { rejected: expect.any(String) };

interface Result {
  readonly outcome: Outcome | undefined;
  readonly rows: readonly string[];
  readonly status?: unknown;
}

type Run = (caller: Caller, callback: Callback) => Promise<Omit<Result, "rows">>;

/** Runs the shape's first callback on a new pool, and then all of them on a warm connection. */
async function play(app: App, shape: Shape, run: Run) {
  const { callbacks = ["writes", "throws"] } = shape;
  const results: Record<string, Result> = {};
  const record = async (label: string, caller: Caller, callback: Callback): Promise<void> => {
    const result = await run(caller, callback);
    await waitUntilIdle(app.site, app.name);
    results[label] = { ...result, rows: await takeRows(app.site.observer, app.name) };
  };
  await record("cold", "commit", CALLBACKS[callbacks[0] ?? "writes"]);
  for (let count = 1; count < WARM_UP_COMMITS; count += 1)
    await record(`warm-up ${count}`, "commit", CALLBACKS.writes);
  if (shape.isLate) app.install();
  // The other callers would double the time on PGlite, and share its code with `commit`.
  const hasAllCallers = shape.hasAllCallers && app.site.pglite === undefined;
  for (const caller of hasAllCallers ? CALLERS : (["commit"] as const))
    for (const name of callbacks) await record(`${caller}: ${name}`, caller, CALLBACKS[name]);
  return { results, pool: await app.inspect() };
}

const isResolved = (outcome: Outcome | undefined): boolean => "resolved" in Object(outcome);

/** The result that `commit` must have. It differs only where the reference misleads its caller. */
function expectedOf(shape: Shape, reference: Result, actual: Result | undefined): Result {
  const refusal = { outcome: ANY_ERROR, rows: [], status: "failed" };
  if (shape.mayRefuse && isDeepStrictEqual(actual?.rows, [])) return refusal;
  // `commit` reports the division by zero that a wrapper's "transaction is aborted" would hide.
  if (isDeepStrictEqual(reference.outcome, { rejected: "25P02" }))
    return { ...refusal, outcome: { rejected: "22012" } };
  // `commit` never resolves without its rows, even if a wrapper hides the rollback.
  if (reference.rows.length === 0)
    return isResolved(reference.outcome) ? refusal : { ...reference, status: "failed" };
  // If a wrapper throws after COMMIT, `commit` may report that the rows were committed.
  const isRecovered = !isResolved(reference.outcome) && isResolved(actual?.outcome);
  const outcome = isRecovered ? { resolved: { ok: true, call: 1 } } : reference.outcome;
  return { outcome, rows: reference.rows, status: "done" };
}

/** Returns the rows and the pool after a run that succeeds, and the outcome of one that times out. */
async function runTimeoutReference(site: Site, timeout: Timeout) {
  const unobstructed = await withApp(site, timeout, async (app) => {
    await runInTransaction(app, (tx) => timeout.callback(tx, 2));
    return { rows: await takeRows(site.observer, app.name), pool: await app.inspect() };
  });
  const outcome = await withApp(site, timeout, (app) => {
    // Drizzle 0.45 does not listen for a client's errors, so a lost connection would be uncaught.
    if (app.pool instanceof pg.Pool)
      app.pool.on("connect", (client) => client.on("error", () => {}));
    return runInTransaction(app, timeout.callback, {
      around: (call) => timeout.obstruct(app, call),
    });
  });
  return { ...unobstructed, outcome };
}

const runTimeoutJob = (site: Site, timeout: Timeout, warmUpCommits: number) =>
  withApp(site, timeout, (app) =>
    withWorker(app, async (worker) => {
      for (let count = 0; count < warmUpCommits; count += 1)
        await worker.run("commit", CALLBACKS.writes);
      await takeRows(site.observer, app.name);
      const result = await worker.run("commit", timeout.callback, {
        around: (call) => timeout.obstruct(app, call),
        isRetried: true,
      });
      // Inspecting the pool commits any transaction that was left open, so the rows come last.
      const pool = await app.inspect();
      return { ...result, pool, rows: await takeRows(site.observer, app.name) };
    }),
  );

/** Commits a write that succeeds and one that fails, in the given form. */
const commitOneWrite = (site: Site, shape: Shape, form: "returned" | "awaited") =>
  withApp(site, shape, (app) =>
    withWorker(app, async (worker) => {
      if (shape.isLate) app.install();
      const results = [];
      for (const note of ["first", null]) {
        const build: Callback = (tx) => buildWrite(tx, note);
        const callback: Callback = form === "returned" ? build : async (tx) => build(tx, 1);
        const { outcome, status } = await worker.run("commit", callback);
        await waitUntilIdle(site, app.name);
        const rows = await takeRows(site.observer, app.name);
        results.push({
          outcome: inspect(outcome, { depth: 1 }).replace(/_types: .*?RowCtor/s, "RowCtor"),
          status,
          rows,
        });
      }
      return { results, pool: await app.inspect() };
    }),
  );

/** What differs for an undetected wrapper that acts before the server has answered the write. */
const BEFORE_THE_ANSWER: Record<string, [string | RegExp, string]> = {
  "a disguised session.transaction audits the callback's value, and rolls back a failure": [
    /audit {.*?} \|/,
    "audit {} |",
  ],
  "a disguised session.transaction throws after the callback": ["23502", "Error: Over quota."],
};

const BUG = "tenant is not a function";

/** Throws only once, so that a retry would succeed and hide the bug. */
function createBug(isAffected: (args: unknown[]) => boolean = () => true): Interceptor {
  let hasThrown = false;
  return (next, args) => {
    if (hasThrown || !isAffected(args)) return next(...args);
    hasThrown = true;
    throw new TypeError(BUG);
  };
}

function createBuggyShapes(): Shape[] {
  const inCallback = createBug();
  // Drizzle 0.45 itself leaks a connection whose BEGIN throws.
  const isAfterBegin = ([query]: unknown[]) => !/^begin/i.test(Object(query).text ?? query);
  return [
    { name: "db.transaction", ...onDb(createBug()) },
    {
      name: "a wrapper of the callback",
      ...onSession((next, [work, config], self) =>
        next(async (tx: unknown) => inCallback(work as never, [tx], self), config),
      ),
    },
    { name: "pool.connect", drivers: ["pg"], ...onPool(createBug((args) => args.length === 0)) },
    { name: "client.query", drivers: ["pg"], ...onClient(createBug(isAfterBegin)) },
  ];
}

describe.each(STACKS.map((stack) => [stack.title, stack] as const))("%s", (_, stack) => {
  let site: Site;
  beforeAll(async () => {
    site = await openSite(stack);
  });
  afterAll(() => site.close());

  const casesOf = <S extends Shape>(shapes: readonly S[]) =>
    shapes
      .filter(({ drivers }) => drivers?.includes(stack.driver) ?? true)
      .map((shape) => [shape.name, shape] as const);

  // Only node-postgres sends a returned write together with the guard.
  test.each(stack.driver === "pg" ? casesOf([...DRIZZLE_SHAPES, ...DRIVER_SHAPES]) : [])(
    "a returned write matches an awaited one: %s",
    async (_, shape) => {
      const returned = await commitOneWrite(site, shape, "returned");
      const awaited = await commitOneWrite(site, shape, "awaited");
      const [from, to] = BEFORE_THE_ANSWER[shape.name] ?? ["", ""];
      expect(returned).toEqual(JSON.parse(JSON.stringify(awaited).replace(from, to)));
    },
  );

  test.each(casesOf([...DRIZZLE_SHAPES, ...DRIVER_SHAPES]))(
    "commit matches db.transaction: %s",
    async (_, shape) => {
      // The worker goes first, because OpenTelemetry's patches stay until the test ends.
      const actual = await withApp(site, shape, (app) =>
        withWorker(app, (worker) => play(app, shape, worker.run)),
      );
      const reference = await withApp(site, shape, (app) =>
        play(app, shape, async (_, callback) => ({
          outcome: await runInTransaction(app, callback),
        })),
      );
      expect(JSON.stringify(reference.results)).toContain(shape.shows ?? "");
      const expected = Object.entries(reference.results).map(([label, result]) => [
        label,
        expectedOf(shape, result, actual.results[label]),
      ]);
      expect(actual).toEqual({ results: Object.fromEntries(expected), pool: reference.pool });
    },
  );

  test("a step enqueues each keyed child once when a wrapper retries its transaction", () =>
    withApp(site, { name: "retry", ...onDb(conflictAndRetry) }, (app) =>
      withWorker(app, async ({ run, spy }) => {
        expect(await run("parent", CALLBACKS.writes)).toMatchObject({ status: "done" });
        expect(await takeRows(site.observer, app.name)).toEqual([
          "retried | none | read committed",
        ]);
        await expect
          .poll(() => spy.all("job.done").filter(({ jobName }) => jobName === "child"))
          .toHaveLength(2);
        expect(spy.all("attempt.errored")).toEqual([]);
      }),
    ));

  test.each(CALLERS)(
    "%s writes once when a wrapper repeats a transaction that committed",
    (caller) =>
      withApp(
        site,
        {
          name: "repeat",
          ...onDb(async (next, args) => {
            await next(...args);
            return next(...args);
          }),
        },
        (app) =>
          withWorker(app, async ({ run }) => {
            expect(await run(caller, CALLBACKS.writes)).toEqual({
              outcome: { resolved: { ok: true, call: 1 } },
              status: "done",
            });
            expect(await takeRows(site.observer, app.name)).toEqual(WRITTEN_ONCE);
          }),
      ),
  );

  test("a write that follows the callback's error is not committed", () =>
    withApp(site, { name: "late" }, (app) =>
      withWorker(app, async ({ run }) => {
        const failed = createGate();
        let late: Promise<unknown> | undefined;
        await run("commit", (tx) => {
          late = failed.opened.then(() => write(tx, "late"));
          return Promise.all([late, CALLBACKS.throws(tx, 1)]);
        });
        failed.open();
        await expect(late).rejects.toBeInstanceOf(Error);
        expect(await takeRows(site.observer, app.name)).toEqual([]);
      }),
    ));

  test("a step enqueues keyed children under a wrapper's role without privileges on the queue", () =>
    withApp(site, { name: "role", ...onDb(asRestrictedRole) }, (app) =>
      withWorker(app, async ({ run }) => {
        expect(await run("parent", CALLBACKS.writes)).toMatchObject({ status: "done" });
      }),
    ));

  test("commit joins an enclosing transaction if a wrapper routes it there", () => {
    const storage = new AsyncLocalStorage<Tx>();
    const join = onDb(
      (next, args) => storage.getStore()?.transaction(args[0] as never) ?? next(...args),
    );
    return withApp(site, { name: "join", ...join }, (app) =>
      withWorker(app, async ({ run }) => {
        const result = await run("commit", CALLBACKS.writes, {
          around: (call) => app.plainDb.transaction((tx) => storage.run(tx, call)),
        });
        expect(result).toEqual({ outcome: { resolved: { ok: true, call: 1 } }, status: "done" });
        expect(await takeRows(site.observer, app.name)).toEqual(WRITTEN_ONCE);
      }),
    );
  });

  test.each(casesOf(createBuggyShapes()))(
    "a TypeError in %s is not retried as an outage",
    (_, shape) =>
      withApp(site, shape, (app) =>
        withWorker(app, async ({ run, spy }) => {
          const result = await run("commit", CALLBACKS.writes);
          expect(result).toEqual({ outcome: { rejected: `TypeError: ${BUG}` }, status: "failed" });
          expect(spy.all("statement.errored")).toEqual([]);
          expect(await takeRows(site.observer, app.name)).toEqual([]);
          expect(await app.inspect()).toMatchObject({ patchedMethods: [] });
        }),
      ),
  );

  // These mostly wait, and patch no prototype.
  test.concurrent.each(casesOf(stack.driver === "PGlite" ? [] : TIMEOUTS))(
    "the job writes once despite %s",
    async (_, timeout) => {
      const [reference, cold, warm] = await Promise.all([
        runTimeoutReference(site, timeout),
        runTimeoutJob(site, timeout, 0),
        runTimeoutJob(site, timeout, WARM_UP_COMMITS),
      ]);
      expect(reference.outcome).toEqual(ANY_ERROR);
      const outcomes = {
        "the same error": reference.outcome,
        "any error": ANY_ERROR,
        "an error or recovery": expect.anything(),
      };
      const expected = { ...reference, outcome: outcomes[timeout.expects], status: "done" };
      expect({ cold, warm }).toEqual({ cold: expected, warm: expected });
    },
  );
});
