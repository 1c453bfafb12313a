/** What `commit`, `step.commit` and a batch's `commit` require of their callback and options. */
import { assertKnownOptions, invalidOption, isObject } from "../../base/options.js";
import { tryOrUndefined } from "../../base/safe-read.js";
import { isLevelSetTooLate } from "../../db/errors/sql-errors.js";
import { type IsolationLevel, parseIsolationLevel } from "../../db/transactions/isolation-level.js";
import { isSnoozeOrFail, QueueError, usageError } from "../../errors.js";

/** The options of `commit`, `step.commit` and a batch's `commit`. */
export interface CommitOptions {
  /**
   * The transaction's isolation level, as in `db.transaction`. After a serialization failure
   * (40001), nothing is written and the commit rejects, so the job is retried as for any error.
   *
   * Above `"read committed"`, the job's row is locked throughout. Its progress, output and other
   * steps are stored afterwards, and `cancel` has to wait.
   *
   * @default the worker's `isolationLevel`
   */
  readonly isolationLevel?: IsolationLevel | undefined;
}

/** @throws {QueueError} `INVALID_OPTION` if an option is unknown or invalid. */
export function parseCommitOptions(options: CommitOptions | undefined): IsolationLevel | undefined {
  // `callbacks.map(commit)` passes an index.
  if (options === undefined || typeof options === "number") return undefined;
  if (typeof options === "function")
    throw invalidOption("commit(): the second argument", "options, after the callback", options);
  assertKnownOptions("commit()", options, ["isolationLevel"]);
  return parseIsolationLevel("commit()", options.isolationLevel);
}

/**
 * Causes a compile error if the callback `F` takes `tx` and can never return a promise. Drizzle
 * would not send its queries.
 */
export type MustAwaitQueries<F> = [AnyIfSynchronous<F>] extends [never]
  ? unknown
  : NotAwaited<"drizzle-queue: Drizzle sends a query only when it is awaited; return the query, or make this callback async and await each one">;

interface NotAwaited<Message> {
  readonly notAwaited: Message;
}

/** The compiler ignores an `any` branch while a type parameter is unresolved, so generic code passes. */
type Refused = ReturnType<typeof JSON.parse>;

type AnyIfSynchronous<F> = [F] extends [() => unknown]
  ? never
  : [F] extends [(tx: never) => infer R]
    ? AnyUnlessPromise<R>
    : // This callback may name `tx` only to reach its second parameter, and return plain results.
      [F] extends [(tx: never, second: never) => infer R]
      ? [R] extends [void | readonly Thenable[]]
        ? AnyUnlessPromise<Exclude<R, UntypedList>>
        : never
      : never;

/** Of the lists that match `Thenable[]`, only `any[]` and `never[]` also match this. */
type UntypedList = readonly symbol[];

type Thenable = { readonly then: unknown };

type AnyUnlessPromise<R> = [R] extends [never]
  ? never
  : Promise<never> extends R
    ? never
    : [Extract<R, Thenable>] extends [never]
      ? Refused
      : never;

/** How many levels of arrays and plain objects are searched for queries. */
const MAX_DEPTH = 3;

function containsQuery(value: unknown, depth: number = 0): boolean {
  if (!isObject(value)) return false;
  if (!Array.isArray(value) && value.constructor !== Object)
    return "then" in value && "getSQL" in value;
  return depth < MAX_DEPTH && Object.values(value).some((each) => containsQuery(each, depth + 1));
}

/**
 * Awaits a callback of the app in a commit's transaction.
 *
 * @throws {QueueError} `INVALID_OPTION` if its result contains queries, or it changes the isolation
 * level.
 */
export async function awaitCallback(callback: () => unknown): Promise<unknown> {
  let result: unknown;
  try {
    result = await callback();
  } catch (cause) {
    if (!tryOrUndefined(() => isLevelSetTooLate(cause) && !(cause instanceof QueueError)))
      throw cause;
    throw new QueueError(
      "INVALID_OPTION",
      'tx.setTransaction cannot change the isolation level of a commit. Pass it as an option, as in commit(callback, { isolationLevel: "serializable" }), or set the worker\'s isolationLevel.',
      { cause },
    );
  }
  if (isSnoozeOrFail(result)) throw result;
  if (!tryOrUndefined(() => containsQuery(result))) return result;
  throw usageError(
    "A commit's callback returned queries in an array or object, where Drizzle does not send them; this commit wrote nothing. Await each query, or return Promise.all(queries).",
  );
}
