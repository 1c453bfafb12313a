import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { defineJob } from "drizzle-queue";
import type { BatchCommit, Commit, HandlerContext } from "drizzle-queue/worker";
import { expectTypeOf, test, vi } from "vitest";
import { z } from "zod";

const job = defineJob({ payload: z.void() });
const chooser = defineJob({ payload: z.void(), result: z.object({ kind: z.enum(["a", "b"]) }) });
type Tx = NodePgDatabase;
declare const commit: Commit<typeof job, Tx>;
declare const choose: Commit<typeof chooser, Tx>;
declare const batch: BatchCommit<typeof job, "job", Tx>;
declare const step: HandlerContext<typeof job, "job", Tx>["step"];
declare const fakeTx: Tx;
declare const items: string[];

test("a callback that takes tx must be able to return a promise", () => {
  // @ts-expect-error The query is dropped.
  void commit((tx) => void tx.execute(""));
  // @ts-expect-error The array is not awaited.
  void commit((tx) => items.map((item) => tx.execute(item)));
  // @ts-expect-error The array is not awaited.
  void commit((tx) => items.map(async (item) => tx.execute(item)));
  // @ts-expect-error The query is dropped.
  void choose((tx) => ({ kind: "a", query: tx.execute("") }));
  // @ts-expect-error The query is dropped.
  void step.commit("a", (tx) => void tx.execute(""));
  // @ts-expect-error The query is dropped.
  void step.commit("a", (tx, _try) => void tx.execute(""), {});
  // @ts-expect-error The query is dropped.
  void batch((tx, _held) => void tx.execute(""));
  // @ts-expect-error The array is not awaited.
  void batch((tx, held) => held.map(() => tx.execute("")));
});

test("other callbacks compile", () => {
  void commit(() => {});
  void commit(() => 1, { isolationLevel: "serializable" });
  void commit((tx) => (items[0] ? tx.execute("") : undefined));
  void commit((tx) => tx.execute("") as unknown);
  void commit((_tx) => JSON.parse(""));
  void commit(vi.fn());
  void choose(() => ({ kind: "a" }));
  void choose(async (_tx) => ({ kind: "a" }));
  void batch((_tx, held) => held.map(({ index }) => index));
  void batch((_tx, held) => held.map(() => JSON.parse("")));
  expectTypeOf(step.commit<Promise<number>>("a", async (_tx) => 1)).toEqualTypeOf<
    Promise<number>
  >();
});

test("generic helpers compile", () => {
  void (<T>(run: (tx: Tx) => T) => [
    commit(run),
    commit((tx) => run(tx)),
    step.commit("a", run),
    batch(run),
  ]);
  void (<T>(run: (tx: Tx) => T | Promise<T>) => [commit(run), step.commit("a", run)]);
  void (<T>(run: (tx: Tx) => Promise<T>) => step.commit("a", run));
  void (<F extends (tx: Tx) => unknown>(run: F) => commit(run));
  void (<D, T>(own: Commit<D, T>, run: Parameters<Commit<D, T>>[0]) => own(run));
});

test("mocks of the signature without options compile", () => {
  type Earlier = (effect: (tx: Tx) => unknown) => Promise<void>;
  const mocks: (typeof commit)[] = [
    async (effect) => void (await effect(fakeTx)),
    (effect) => commit(effect),
    vi.fn<Earlier>(),
    vi.fn<typeof commit>(),
    // oxlint-disable-next-line vitest/require-mock-type-parameters -- The type must be inferred.
    vi.fn(async (effect) => void (await effect(fakeTx))),
  ];
  expectTypeOf(mocks).toExtend<Earlier[]>();
});
