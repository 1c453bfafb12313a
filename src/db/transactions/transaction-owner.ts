/**
 * Tells which job a commit's `tx` belongs to, in whichever async context it is used (ADR 0041).
 *
 * A transaction is identified by the `options` object of its session. That is the only object that
 * every Drizzle driver passes on to a savepoint, and an app's proxy of `tx` has it too.
 */
import { isObject } from "../../base/options.js";
import { tryOrUndefined } from "../../base/safe-read.js";
import { getSession } from "../drivers/wrappers.js";
import { isTransaction } from "../executor.js";

/** Calls a function as the job that owns a transaction. */
export type AsOwner = <T>(call: () => T) => T;

interface Owner {
  readonly asOwner: AsOwner;
  /** Whether the current async context is that of the job. */
  readonly isRunning: () => boolean;
  readonly tx: object;
}

const KEY = Symbol.for("drizzle-queue.transaction-owners");
/** The map is on `globalThis`, because an app may bundle the entry points separately. */
const globals = globalThis as { [KEY]?: WeakMap<object, Set<Owner>> };

const getOptions = (tx: object): object => Reflect.get(getSession(tx), "options");
const getDepth = (tx: object): number => Reflect.get(tx, "nestedIndex") ?? 0;

/** Calls a commit's callback. Until it ends, {@link findOwner} finds its job by `tx`. */
export async function ownTransaction(
  tx: unknown,
  job: Omit<Owner, "tx">,
  callback: () => unknown,
): Promise<unknown> {
  // The app's wrapper or mock may throw for Drizzle's private members.
  const owners = tryOrUndefined(() => (isTransaction(tx) ? getOwners(tx as object) : undefined));
  const owner = { ...job, tx: tx as object };
  owners?.add(owner);
  try {
    return await callback();
  } finally {
    owners?.delete(owner);
  }
}

function getOwners(tx: object): Set<Owner> | undefined {
  const ownersByOptions = (globals[KEY] ??= new WeakMap());
  const shared = getOptions(tx);
  if (!isObject(shared) || ownersByOptions.has(shared)) return ownersByOptions.get(shared);
  // All transactions of a database start with the same options, so this one gets a copy.
  const options = { ...shared };
  Reflect.set(getSession(tx), "options", options);
  return ownersByOptions.set(options, new Set()).get(options);
}

/** In a test, several commits can be savepoints of one transaction, or even share one `tx`. */
function chooseOwner(owners: readonly Owner[], target: unknown): Owner | undefined {
  if (owners.length <= 1) return owners[0];
  const exact = owners.filter(({ tx }) => tx === target);
  return exact.length === 1 ? exact[0] : owners.find(({ isRunning }) => isRunning());
}

/** Returns undefined unless `target` is the transaction of an open commit, or a savepoint of it. */
export const findOwner = (target: unknown): AsOwner | undefined =>
  // If the app's proxy throws, the method that was called should reject with that error.
  tryOrUndefined(() => {
    if (!isTransaction(target)) return undefined;
    const owner = chooseOwner([...(globals[KEY]?.get(getOptions(target as object)) ?? [])], target);
    if (owner === undefined) return undefined;
    const { tx, asOwner } = owner;
    // In a test, a commit can be a savepoint, whose session also serves the test's other savepoints.
    const depth = getDepth(tx);
    return depth === 0 || target === tx || getDepth(target as object) > depth ? asOwner : undefined;
  });

/** Wraps methods whose first argument can be a commit's `tx`. They keep their name and length. */
export function followTransactionOwner<T extends object>(methods: T): T {
  // This adds only one frame outside a commit, so that an error's stack still reaches the app.
  const apply = (method: (...args: unknown[]) => unknown, _: unknown, args: unknown[]): unknown => {
    const asOwner = findOwner(args[0]);
    return asOwner ? asOwner(() => method(...args)) : method(...args);
  };
  const wrapped = Object.entries(methods).map(([name, each]) => [name, new Proxy(each, { apply })]);
  return Object.fromEntries(wrapped) as T;
}
