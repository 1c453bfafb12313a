// oxlint-disable vitest/require-mock-type-parameters, typescript/return-await -- Apps write mocks like these.
// The ways in which apps call, type, wrap and mock `commit` and `step.commit`.
import { integer, pgTable } from "drizzle-orm/pg-core";
import type { TxOf } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import type {
  BatchCommit,
  Commit,
  HandlerContext,
  StepOptions,
  StepTry,
} from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test, vi } from "vitest";
import { openFixture } from "../../../support/fixture.js";
import { handlers, type Jobs, queue, timeout } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
const writes = pgTable("writes", { n: integer().notNull() });
await fixture.rows("create table writes (n integer not null)");
afterEach(async () => {
  await fixture.clear();
  await db.delete(writes);
});
afterAll(() => fixture.close());

type Tx = TxOf<typeof db>;
type Context = HandlerContext<Jobs["mail"], "mail", Tx, Jobs>;
type MailCommit = Commit<Jobs["mail"], Tx>;
type InvoiceCommit = Commit<Jobs["invoice"], Tx>;
type MailBatchCommit = BatchCommit<Jobs["mail"], "mail", Tx>;
type StepCommit = Context["step"]["commit"];

const insert = (tx: Tx, n: number) => tx.insert(writes).values({ n });
const save =
  (n: number) =>
  (tx: Tx): Promise<number> =>
    insert(tx, n).then(() => n);
const readWrites = async () => (await db.select().from(writes).orderBy(writes.n)).map(({ n }) => n);

// An app's helpers, which know little about the callback or the job.
const commitUnknown = (commit: MailCommit, effect: (tx: Tx) => unknown) => commit(effect);
const commitEither = (commit: MailCommit, effect: (tx: Tx) => void | Promise<void>) =>
  commit(effect);
const commitThenable = (commit: MailCommit, effect: (tx: Tx) => PromiseLike<unknown>) =>
  commit(effect);
const commitPromise = <T>(commit: MailCommit, effect: (tx: Tx) => Promise<T>) => commit(effect);
const commitAwaitable = <T>(commit: MailCommit, effect: (tx: Tx) => T | Promise<T>) =>
  commit(effect);
const commitGeneric = <T>(commit: MailCommit, effect: (tx: Tx) => T) => commit(effect);
const commitDerived = (
  commit: MailCommit,
  effect: Parameters<MailCommit>[0],
): ReturnType<MailCommit> => commit(effect);
const forward =
  <D, T>(commit: Commit<D, T>): Commit<D, T> =>
  (effect) =>
    commit(effect);
const forwardAll =
  (commit: MailCommit): MailCommit =>
  (...args) =>
    commit(...args);
const intercept =
  (commit: MailCommit): MailCommit =>
  (effect) =>
    commit((tx) => effect(tx));

/** A service that accepts `commit` without importing its type. */
const saveWith = (transact: (work: (tx: Tx) => Promise<unknown>) => Promise<unknown>, n: number) =>
  transact(save(n));
const saveStepWith = (
  step: { commit(name: string, work: (tx: Tx) => Promise<number>): Promise<number> },
  n: number,
) => step.commit("save", save(n));

type Handler = (context: Context, n: number) => Promise<unknown>;

/** Runs one job for each handler, and returns their payloads. */
async function runAll(list: readonly Handler[]): Promise<number[]> {
  const numbers = [...list.keys()];
  for (const n of numbers) await queue.enqueueNow(db, "mail", n);
  const mail = async (context: Context): Promise<void> => {
    await list[context.payload]?.(context, context.payload);
  };
  await drainJobs({ queue, db, timeout, handlers: { ...handlers, mail } });
  expect(await fixture.rows("select status, last_error from queue_jobs order by id")).toEqual(
    numbers.map(() => ({ status: "done", last_error: null })),
  );
  return numbers;
}

test("commit takes every callback that may return its writes, also through helpers", async () => {
  const numbers = await runAll([
    ({ commit }, n) => commit((tx) => insert(tx, n)),
    ({ commit }, n) => commit(async (tx) => void (await insert(tx, n))),
    ({ commit }, n) => commit((tx) => (n > 0 ? insert(tx, n) : undefined)),
    ({ commit }, n) => commit((tx) => n > 0 && insert(tx, n)),
    ({ commit }, n) => commit((tx) => Promise.all([n].map((each) => insert(tx, each)))),
    ({ commit }, n) => commit((tx) => tx.transaction(save(n))),
    ({ commit }, n) => commit(vi.fn().mockImplementation(save(n))),
    ({ commit }, n) => Promise.resolve(save(n)).then(commit),
    ({ commit }, n) => commitUnknown(commit, save(n)),
    ({ commit }, n) => commitEither(commit, async (tx) => void (await insert(tx, n))),
    ({ commit }, n) => commitThenable(commit, save(n)),
    ({ commit }, n) => commitPromise(commit, save(n)),
    ({ commit }, n) => commitAwaitable(commit, save(n)),
    ({ commit }, n) => commitGeneric(commit, save(n)),
    ({ commit }, n) => commitDerived(commit, (tx) => insert(tx, n)),
    ({ commit }, n) => forward<Jobs["mail"], Tx>(commit)(save(n)),
    ({ commit }, n) => forwardAll(commit)(save(n)),
    ({ commit }, n) => intercept(commit)(save(n)),
    ({ commit }, n) => saveWith(commit, n),
  ]);
  expect(await readWrites()).toEqual(numbers);
});

test("step.commit takes the same callbacks, a type argument and the options of a step", async () => {
  const options: StepOptions = { maxAttempts: 2, timeout: { minutes: 1 } };
  const saveTry =
    (n: number) =>
    (tx: Tx, { attempt }: StepTry) =>
      save(n * attempt)(tx);
  const numbers = await runAll([
    ({ step }, n) => step.commit("save", (tx) => insert(tx, n)),
    ({ step }, n) => step.commit("save", (tx) => (n > 0 ? insert(tx, n) : undefined)),
    ({ step }, n): Promise<number> => step.commit("save", save(n)),
    ({ step }, n): Promise<number> => step.commit<Promise<number>>("save", save(n)),
    ({ step }, n): Promise<number> => step.commit("save", saveTry(n), options),
    ({ step }, n) => step.commit("save", (tx, { attempt }) => insert(tx, n * attempt), {}),
    ({ step }, n) => saveStepWith(step, n),
    ({ step }, n) => {
      const args: Parameters<StepCommit> = ["save", save(n)];
      return step.commit(...args);
    },
  ]);
  expect(await readWrites()).toEqual(numbers);
});

test("a callback without a transaction may be synchronous", async () => {
  const seen: number[] = [];
  const numbers = await runAll([
    ({ commit }, n) =>
      commit(() => {
        seen.push(n);
      }),
    ({ commit }, n) => commit(() => seen.push(n)),
    ({ step }, n) =>
      step.commit("note", () => {
        seen.push(n);
      }),
    async ({ step }, n) => seen.push(await step.commit("note", () => n)),
  ]);
  expect(new Set(seen)).toEqual(new Set(numbers));
});

test("plain functions and spies stand in for commit", async () => {
  await db.transaction(async (tx) => {
    const plain: MailCommit = async (effect) => void (await effect(tx));
    const untyped = async (effect: (tx: Tx) => unknown): Promise<void> => void (await effect(tx));
    const spy = vi.fn<MailCommit>(async (effect) => void (await effect(tx)));
    const mocks: Pick<Context, "commit">[] = [
      { commit: plain },
      { commit: untyped },
      { commit: spy },
      { commit: vi.fn(untyped) },
      { commit: vi.fn() },
      { commit: () => Promise.resolve() },
    ];
    for (const [n, { commit }] of mocks.entries()) await commit(save(n));
    await spy.mock.calls[0]?.[0](tx);
  });
  expect(await readWrites()).toEqual([0, 1, 2, 2, 3]);
});

test("mocks of commit return the job's result", async () => {
  await db.transaction(async (tx) => {
    const mocks: InvoiceCommit[] = [
      async (effect) => await effect(tx),
      (effect) => Promise.resolve(effect(tx)),
      async <T>(effect: (tx: Tx) => T | Promise<T>): Promise<T> => await effect(tx),
      vi.fn<InvoiceCommit>().mockResolvedValue(7),
    ];
    for (const commit of mocks) {
      const results: number[] = [await commit(save(7)), await commit(() => 7)];
      expect(results).toEqual([7, 7]);
    }
  });
});

test("mocks stand in for step.commit and for the commit of a batch", async () => {
  await db.transaction(async (tx) => {
    const run = async (_name: string, effect: (tx: Tx) => unknown) => await effect(tx);
    const steps: Pick<Context["step"], "commit">[] = [
      { commit: run as StepCommit },
      { commit: vi.fn().mockImplementation(run) },
    ];
    for (const [n, step] of steps.entries()) expect(await saveStepWith(step, n)).toBe(n);
    const batch: MailBatchCommit = async (effect) => await effect(tx, []);
    const spy: MailBatchCommit = vi.fn<MailBatchCommit>(batch);
    await spy((own, held) => insert(own, held.length + 2));
  });
  expect(await readWrites()).toEqual([0, 1, 2]);
});
