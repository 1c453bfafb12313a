/**
 * Cancels a job's descendants, or an operator's selection of both parents and children.
 *
 * Invariant: a child is cancelled only after the selected parents that wait for it. Otherwise a
 * worker could run a parent's `catch` in between. Going by id is not enough: a child that was found
 * by its key can be the older job, and a locked parent is skipped.
 */
import { findOpenChildren } from "../../features/steps/admin.js";
import { type CallContext, changeJobs, type JobResult } from "./change-jobs.js";
import { findWaits, type Wait } from "./relatives-sql.js";
import { groupIdsByOrderingKey, type JobOperation } from "./sql.js";

interface CancelCall extends CallContext {
  /** Returns the cancel operation, which must not spare these jobs for having begun to sleep. */
  readonly guard: (picked: readonly number[]) => JobOperation<string>;
  /** Returns those of the root's descendants that the caller may cancel. By default, all. */
  readonly keepOwn?: (ids: readonly number[]) => Promise<readonly number[]>;
}

/**
 * Like `cancelMany`, but the children of a `busy` parent are `busy` too.
 *
 * @param root A job whose descendants are cancelled too. It is one of `ids`, or already cancelled.
 */
export async function cancelParentsFirst(
  call: CancelCall,
  ids: readonly number[],
  root: number | undefined,
): Promise<readonly JobResult<string>[]> {
  const { executor, tables } = call;
  const answers = new Map<number, string>();
  const given = new Set(ids);
  const findTies = async (earlier: readonly Wait[]): Promise<readonly Wait[]> => {
    if (root === undefined) return [];
    const found = await findOpenChildren(executor, tables, [root, ...earlier.map(getChild)]);
    const unseen = found.filter((id) => !answers.has(id));
    const open = (await call.keepOwn?.(unseen)) ?? unseen;
    const family = new Set([root, ...ids, ...answers.keys(), ...open]);
    const late = open.filter((id) => !given.has(id));
    const shared = await findShared(call, late, family);
    return open.filter((id) => !shared.has(id)).map((child) => ({ parent: root, child }));
  };
  let ties = await findTies([]);
  // A job can start a child until it is cancelled, so look again after each pass.
  for (let next = [...ids, ...ties.map(getChild)]; next.length > 0; next = ties.map(getChild)) {
    await cancelInRounds(call, next, ties, answers);
    ties = root !== undefined && answers.get(root) !== "busy" ? await findTies(ties) : [];
  }
  const added = [...answers.keys()].filter((id) => !given.has(id));
  return [...ids, ...added].map((id) => ({ id, answer: answers.get(id) ?? "busy" }));
}

/** The jobs that another family awaits, with their descendants. No preview has warned of those. */
async function findShared(
  { executor, tables }: CallContext,
  ids: readonly number[],
  family: ReadonlySet<number>,
): Promise<ReadonlySet<number>> {
  const waits = ids.length > 0 ? await findWaits(executor, tables, ids) : [];
  const shared = waits.filter(({ parent }) => !family.has(parent)).map(getChild);
  return new Set(shared.concat(await findOpenChildren(executor, tables, shared)));
}

const getChild = ({ child }: Wait): number => child;

/** @param ties Count as waits, although the parent may have stopped waiting. */
async function cancelInRounds(
  call: CancelCall,
  ids: readonly number[],
  ties: readonly Wait[],
  answers: Map<number, string>,
): Promise<void> {
  const { executor, tables } = call;
  const waits =
    ids.length + ties.length > 1 ? ties.concat(await findWaits(executor, tables, ids)) : [];
  const keyGroups = waits.length > 0 ? await groupIdsByOrderingKey(executor, tables, ids) : [];
  // A parent that has run since the preview, and still waits for one of these jobs, would wake.
  const cancel = call.guard(waits.map(({ parent }) => parent).concat(ties.map(getChild)));
  for (const pending = new Set(ids); pending.size > 0; ) {
    const round = chooseRound(pending, waits, keyGroups);
    for (const { parent, child } of waits)
      if (answers.get(parent) === "busy" && pending.has(child)) answers.set(child, "busy");
    const free = round.filter((id) => !answers.has(id));
    for (const { id, answer } of await changeJobs(cancel, call, free)) answers.set(id, answer);
    for (const id of round) pending.delete(id);
  }
}

/**
 * Returns the jobs for which no pending parent waits. If possible, it holds back those that share
 * an ordering key with an awaited job, which could start once they are gone.
 */
function chooseRound(
  pending: ReadonlySet<number>,
  waits: readonly Wait[],
  keyGroups: readonly (readonly number[])[],
): readonly number[] {
  const awaited = new Set(waits.flatMap(({ parent, child }) => (pending.has(parent) ? child : [])));
  const held = new Set(keyGroups.filter((group) => group.some((id) => awaited.has(id))).flat());
  const roots = [...pending].filter((id) => !awaited.has(id));
  const unheld = roots.filter((id) => !held.has(id));
  // Without a root, the jobs wait for each other.
  return [unheld, roots].find(({ length }) => length > 0) ?? [...pending];
}
