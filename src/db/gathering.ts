/**
 * Lets many callers share statements, so that a round trip serves all of them (ADR 0050).
 *
 * Invariant: one statement is under way at a time. What is asked for meanwhile leaves together when that has ended.
 * Nothing waits for a statement to fill up, and no item keeps another one from its answer.
 */
import { after, createRetryPause, type RetryPause } from "../base/time.js";
import { mayHaveBeenSent } from "./connection.js";
import { isDataError, isTriggerFault } from "./sql-errors.js";

/** The statement has skipped the item, since somebody has locked its row. It is sent again after a pause. */
export const LOCKED: unique symbol = Symbol("locked");
/** The statement had no room left for the item. It leaves with the next one. The first item always has room. */
export const NO_ROOM: unique symbol = Symbol("no room");

/** What a shared statement says of its items, in their order. */
export type Answers<Answer> = readonly (Answer | typeof LOCKED | typeof NO_ROOM)[];

/** The most items in one statement. */
export const MOST_ITEMS = 500;
/** The most text in one statement, in characters. An item that has more goes alone. */
export const MOST_LENGTH = 1_000_000;
/** The pauses of an item whose row is locked. Mostly a renewal or a wake-up has the row, for a moment. */
const LOCKED_PAUSE = { firstMs: 2, maxMs: 250 };

interface Asked<Item, Answer> {
  readonly item: Item;
  readonly resolve: (answer: Answer) => void;
  readonly reject: (error: unknown) => void;
  lockedPause?: RetryPause;
}

/**
 * Creates a function that sends an item together with others, and gives its answer.
 *
 * That function rejects if the server refuses the item by itself. It also rejects if the item's statement has an error
 * that no item is to blame for, or got no answer: only the caller knows whether the item may be sent twice.
 *
 * @param send Sends one statement.
 * @param lengthOf How much text an item sends, in characters.
 */
export function createGathering<Item extends object, Answer>(
  send: (items: readonly Item[]) => Promise<Answers<Answer>>,
  lengthOf: (item: Item) => number = () => 0,
): (item: Item) => Promise<Answer> {
  type Group = readonly Asked<Item, Answer>[];
  const gathered: Asked<Item, Answer>[] = [];
  /** The halves of refused statements, cut up until the item that is to blame stands alone. */
  const parts: Group[] = [];
  /** The items that were to blame. If one is asked for again it goes alone, since each search for it holds up the others. */
  const refused = new WeakSet<Item>();
  let isAtWork = false;

  const takeGathered = (): Group => {
    let length = 0;
    const tooMany = gathered.findIndex(({ item }, count) => {
      length += refused.has(item) ? Number.POSITIVE_INFINITY : lengthOf(item);
      return count === MOST_ITEMS || (count > 0 && length > MOST_LENGTH);
    });
    return gathered.splice(0, tooMany === -1 ? gathered.length : tooMany);
  };

  const answered = (group: Group, answers: Answers<Answer>): void => {
    gathered.unshift(...group.filter((_, at) => answers[at] === NO_ROOM));
    for (const [at, asked] of group.entries()) {
      const answer = answers[at];
      if (answer === LOCKED) {
        asked.lockedPause ??= createRetryPause(LOCKED_PAUSE);
        after(asked.lockedPause.errored(), () => add(asked));
      } else if (answer !== NO_ROOM) asked.resolve(answer as Answer);
    }
  };

  const errored = (group: Group, error: unknown): void => {
    // No item is to blame for a refused login, a timeout or a missing grant. Each half would meet that error again.
    const isRefusal = mayHaveBeenSent(error) && (isDataError(error) || isTriggerFault(error));
    const half = Math.floor(group.length / 2);
    if (isRefusal && half > 0) return void parts.unshift(group.slice(0, half), group.slice(half));
    for (const { item, reject } of group) {
      if (isRefusal) refused.add(item);
      reject(error);
    }
  };

  const work = async (): Promise<void> => {
    isAtWork = true;
    while (parts.length + gathered.length > 0) {
      // Whoever asks in this turn of the event loop comes along.
      await new Promise(setImmediate);
      const group = parts.shift() ?? takeGathered();
      try {
        answered(group, await send(group.map(({ item }) => item)));
      } catch (error) {
        errored(group, error);
      }
    }
    isAtWork = false;
  };

  const add = (asked: Asked<Item, Answer>): void => {
    gathered.push(asked);
    if (!isAtWork) void work();
  };

  return (item) => new Promise((resolve, reject) => add({ item, resolve, reject }));
}
