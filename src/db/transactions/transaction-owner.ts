/**
 * Tells which job a commit's `tx` belongs to, in whichever async context it is used (ADR 0041).
 *
 * A transaction is identified by the `options` object of its session. That is the only object that
 * every Drizzle driver passes on to a savepoint, and an app's proxy of `tx` has it too.
 */
import { getSession } from "../drivers/wrappers.js";
import { isTransaction } from "../executor.js";

/** Calls a function as the job that owns a transaction. */
export type AsOwner = <T>(call: () => T) => T;

interface Owner {
  readonly asOwner: AsOwner;
  /** In a test, a commit can be a savepoint. The transaction around it is not the job's. */
  readonly depth: number;
}

const KEY = Symbol.for("drizzle-queue.transaction-owners");
/** The map is on `globalThis`, because an app may bundle the entry points separately. */
const globals = globalThis as { [KEY]?: WeakMap<object, Set<Owner>> };

const getOptions = (tx: object): object => Reflect.get(getSession(tx), "options");
const getDepth = (tx: object): number => Number(Reflect.get(tx, "nestedIndex")) || 0;

/** Calls a commit's callback as its job. Until it ends, {@link asOwnerOf} finds that job by `tx`. */
export async function ownTransaction(
  tx: unknown,
  asOwner: AsOwner,
  callback: () => unknown,
): Promise<unknown> {
  if (!isTransaction(tx)) return asOwner(callback);
  const owners = getOwners(tx as object);
  const owner = { asOwner, depth: getDepth(tx as object) };
  owners.add(owner);
  try {
    return await asOwner(callback);
  } finally {
    owners.delete(owner);
  }
}

function getOwners(tx: object): Set<Owner> {
  const ownersByOptions = (globals[KEY] ??= new WeakMap());
  const known = ownersByOptions.get(getOptions(tx));
  if (known !== undefined) return known;
  // All transactions of a database start with the same options, so this one gets a copy.
  const options = { ...getOptions(tx) };
  Reflect.set(getSession(tx), "options", options);
  const owners = new Set<Owner>();
  ownersByOptions.set(options, owners);
  return owners;
}

/** Calls a function as the job whose commit `target` belongs to. Otherwise just calls it. */
export function asOwnerOf<T>(target: unknown, call: () => T): T {
  if (!isTransaction(target)) return call();
  const owners = globals[KEY]?.get(getOptions(target as object));
  // A transaction that several commits share, as in some tests, identifies none of them.
  const [owner] = owners?.size === 1 ? owners : [];
  return owner && getDepth(target as object) >= owner.depth ? owner.asOwner(call) : call();
}

/** Wraps methods whose first argument can be a commit's `tx`. They keep their name and length. */
export function followTransactionOwner<T extends object>(methods: T): T {
  const apply = (method: (...args: unknown[]) => unknown, _: unknown, args: unknown[]): unknown =>
    asOwnerOf(args[0], () => method(...args));
  const wrapped = Object.entries(methods).map(([name, each]) => [name, new Proxy(each, { apply })]);
  return Object.fromEntries(wrapped) as T;
}
