/** Runs each recipe that calls a service against a provider's ordinary faults. */
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, beforeEach, describe, expect, test, vi } from "vitest";
import { codeBlocks, readPages } from "../../docs/pages.js";
import { openFixture } from "../../support/fixture.js";
import { CREATE_TABLES as CREATE_CHAT_TABLES } from "../chat-fixture.js";
import { db, type RunOptions, useDatabase } from "./app.js";
import { CREATE_ORDERS } from "./payment-sql.js";
import { type Fault, Provider, snoozeIfLimited } from "./provider.js";
import {
  type Call,
  CREATE_APP_TABLES,
  IMPORT_PAGES,
  importPayments,
  RECIPES,
  type Recipe,
  runBlock,
} from "./provider-recipes.js";

vi.mock("../../../examples/recipes/db.js", () => import("./app.js"));

const fixture = await openFixture();
useDatabase(fixture);
await fixture.pool.query([CREATE_ORDERS, CREATE_CHAT_TABLES, CREATE_APP_TABLES].join(";"));
await importPayments();
afterAll(() => fixture.close());
beforeEach(async () => {
  await fixture.clear();
  await fixture.pool.query(
    "delete from orders; delete from abandoned_charges; delete from quotas; delete from turns",
  );
});

const HOURLY_QUOTA: Fault = { kind: "quota", seconds: 3_600, sendsRetryAfter: true };
const FAULTS: readonly (readonly [string, Fault])[] = [
  ["an hourly quota", HOURLY_QUOTA],
  ["a 429 with Retry-After: 30", { kind: "429", seconds: 30, sendsRetryAfter: true }],
  ["lost responses", { kind: "lost response", seconds: 0 }],
];
const MAX_DRAINS = 20;

/** A client needs `snoozeIfLimited` only for a wait that outlasts the retries. */
function createClient(provider: Provider, snoozes: boolean): Call {
  return async (method, path, key) => {
    const headers = key === undefined ? {} : { "idempotency-key": key };
    const response = await provider.fetch(`https://example.com${path}`, { method, headers });
    if (snoozes) snoozeIfLimited(response);
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
  };
}

/** Runs the recipe's jobs to their end. An hour after a 429 has failed a job, requeues that job. */
async function runRecipe(recipe: Recipe, fault: Fault) {
  const provider = new Provider(fault, recipe.quota ?? 1);
  const { queue, handlers } = (await recipe.start({
    provider,
    call: createClient(provider, fault === HOURLY_QUOTA && !recipe.polls),
    run: (bindings, result) => runBlock(recipe.block, bindings, result),
  })) as RunOptions;
  let wasRequeued = false;
  for (let drains = 0; drains < MAX_DRAINS; drains++) {
    await drainJobs({ queue, db, handlers, runsScheduled: true, timeout: { minutes: 1 } });
    provider.keepTime();
    const rest = await fixture.rows<{ id: number; status: string; isLimited: boolean }>(
      `select id::int, status, last_error ~ '(HTTP|answered) 429' as "isLimited"
      from queue_jobs where status <> 'done'`,
    );
    if (rest.some(({ status }) => status === "queued")) continue;
    const limited = rest.filter(({ isLimited }) => isLimited);
    if (limited.length === 0) return { provider, wasRequeued, failed: rest.length };
    wasRequeued = true;
    provider.keepTime(3_600_000);
    for (const { id } of limited) await createAdmin({ queue }).requeue(db, id);
  }
  throw new Error(`The jobs are unfinished after ${provider.requests} requests.`);
}

describe.for(RECIPES)("$name", (recipe) => {
  test.for(FAULTS)("loses and repeats no work with %s", async ([, fault]) => {
    const { provider, wasRequeued, failed } = await runRecipe(recipe, fault);

    const work = recipe.mayRepeat ? [...new Set(provider.work)] : provider.work;
    expect(work.toSorted()).toEqual(recipe.work.toSorted());
    expect(failed).toBe(recipe.declined ?? 0);
    expect(wasRequeued).toBe(fault.seconds > (recipe.outlastsSeconds ?? Infinity));
    expect(provider.refusals + provider.lost.size, "faults").toBeGreaterThan(0);
    // A job that ignored Retry-After, and asked once a minute, would be refused sixty times.
    const mustWait = fault === HOURLY_QUOTA && !wasRequeued && !recipe.polls;
    expect(provider.refusals).toBeLessThan(mustWait ? 20 : 200);
  });
});

test.for([HOURLY_QUOTA, { ...HOURLY_QUOTA, seconds: 60, sendsRetryAfter: false }])(
  "100 pages behind a quota of 40 in $seconds s take 104 requests (Retry-After: $sendsRetryAfter)",
  async (fault) => {
    const { provider } = await runRecipe(IMPORT_PAGES, fault);
    expect(provider.work).toEqual(IMPORT_PAGES.work);
    expect(provider.requests).toBe(104);
  },
);

test("the table has every block of the manual that calls fetch", () => {
  const missing = readPages()
    .filter(({ path }) => /^(README|docs\/(guide|reference)\/)/.test(path))
    .flatMap(codeBlocks)
    .filter(({ code }) => code.includes("await fetch("))
    .filter(({ page, code }) =>
      RECIPES.every(({ block }) => block?.[0] !== page || !code.includes(block[1])),
    );
  expect(missing.map(({ code }) => code)).toEqual([]);
});
