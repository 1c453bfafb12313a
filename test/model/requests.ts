import { sql } from "drizzle-orm";
import type { Random } from "../../tools/crash/plan/random.js";
import {
  type App,
  LONG_DELAY_MS,
  type Order,
  requestContext,
  rowsOf,
  TENANT_B_RATE,
  withRequestContext,
} from "./app.js";
import { refresh, regenerate } from "./clicks.js";

type EnqueueItem = Parameters<App["queue"]["enqueueMany"]>[1][number];

/** The state from which requests generate random jobs. */
interface RequestGenerator {
  readonly random: Random;
  /** Returns a new ref (a job's label in payloads and effects) and the next sequence number. */
  readonly next: () => { readonly ref: string; readonly turn: number };
  /** Marks the ref as failing with a probability of 50%, and returns it. */
  readonly maybeBreak: (ref: string) => string;
  readonly versions: Map<string, number>;
}

const ACCOUNTS = ["ada", "ben"] as const;
const WAITS = ["no", "no", "briefly", "a month", "for approval", "in a race"] as const;

function order({ random, next, maybeBreak }: RequestGenerator, key?: string): EnqueueItem {
  const { ref } = next();
  maybeBreak(key ?? `${ref}/charge`);
  if (random.next() < 0.4) maybeBreak(ref);
  const payload: Order = {
    ref,
    ifUnpaid: random.pick(["fail", "fail", "invoice"]),
    waits: random.pick(WAITS),
    ...(key !== undefined && { key }),
  };
  return { name: "order", payload };
}

function booking(
  { random, next, maybeBreak }: RequestGenerator,
  name: "book" | "deposit",
): EnqueueItem {
  const payload = { ...next(), account: random.pick(ACCOUNTS) };
  maybeBreak(payload.ref);
  return {
    name,
    payload,
    options: random.next() < 0.3 ? { delay: { milliseconds: LONG_DELAY_MS } } : {},
  };
}

function transfer(
  { next, maybeBreak }: RequestGenerator,
  [account = "", to = ""]: readonly string[],
): EnqueueItem {
  const payload = { ...next(), account, to };
  maybeBreak(`${payload.ref}/credit`);
  return { name: "transfer", payload };
}

function maybeBreakChild({ random, maybeBreak }: RequestGenerator, ref: string): void {
  maybeBreak(`${ref}/${random.integer(0, 2)}`);
}

const threeItems = (item: (index: number) => EnqueueItem): EnqueueItem[] => [0, 1, 2].map(item);

/** Simulated user requests. Each request's jobs are enqueued in one transaction. */
export const REQUESTS = {
  "an order": (generator) => [order(generator)],
  "an order with a key": (generator) => [order(generator, `key ${generator.next().ref}`)],
  "two orders that share a child": (generator) => {
    const key = `shared ${generator.next().ref}`;
    return [order(generator, key), order(generator, key)];
  },
  "a charge": ({ next, maybeBreak }) => [
    { name: "keyedCharge", payload: { ref: maybeBreak(next().ref) } },
  ],
  bookings: (generator) => [booking(generator, "book"), booking(generator, "book")],
  "a deposit": (generator) => [booking(generator, "deposit"), booking(generator, "book")],
  "a transfer": (generator) => [transfer(generator, generator.random.shuffle(ACCOUNTS))],
  "crossed transfers": (generator) => [
    transfer(generator, ACCOUNTS),
    transfer(generator, ACCOUNTS.toReversed()),
  ],
  "a relayed booking": ({ random, next }) => [
    { name: "relay", payload: { ref: next().ref, account: random.pick(ACCOUNTS) } },
  ],
  "numbered events": ({ random, next, maybeBreak }) => {
    const series = next().ref;
    return random.shuffle([1, 2, 3]).map((number) => ({
      name: "numbered",
      payload: { ref: maybeBreak(next().ref), series, number },
    }));
  },
  "a changed product": ({ random, next, maybeBreak, versions }) => {
    const { ref, turn: version } = next();
    const product = random.pick(["tea", "honey", "milk"]);
    versions.set(product, version);
    return [{ name: "index", payload: { ref: maybeBreak(ref), product, version } }];
  },
  "a fan-out": (generator) => {
    const { ref } = generator.next();
    maybeBreakChild(generator, ref);
    return [{ name: "fanOut", payload: { ref, of: generator.random.pick(["sync", "mail"]) } }];
  },
  "an import": (generator) => {
    const { ref } = generator.next();
    maybeBreakChild(generator, `${ref}/parts`);
    return [{ name: "import", payload: { ref, tenant: generator.random.pick(["a", "b"]) } }];
  },
  "syncs and mails": ({ random, next, maybeBreak }) =>
    threeItems(() => ({
      name: random.pick(["sync", "mail"]),
      payload: { ref: maybeBreak(next().ref), tenant: random.pick(["a", "b", "c"]) },
    })),
  calls: ({ next, maybeBreak }) =>
    threeItems(() => ({ name: "call", payload: { ref: maybeBreak(next().ref) } })),
} satisfies Record<string, (generator: RequestGenerator) => EnqueueItem[]>;

export type RequestName = keyof typeof REQUESTS;

/**
 * Simulates duplicate webhook deliveries: sends each message twice concurrently, and resends the
 * previous message, whose jobs may already be pruned.
 */
function createWebhookSender(
  { db, queue, ledger }: App,
  { next }: RequestGenerator,
): () => Promise<void> {
  let sendEarlier = async (): Promise<void> => {};
  return async () => {
    const { ref, turn } = next();
    const value = { ref, turn, account: turn % 2 === 0 ? "ada" : "ben", tenant: "a" };
    if (turn % 5 < 2) ledger.failingRefs.add(`${ref}/${turn % 5 === 0 ? "notice" : "audit"}`);
    const send = () =>
      db.transaction(async (tx) => {
        const { created } = await withRequestContext(ref, () =>
          queue.send(tx, "announced", ref, value, { idempotencyKey: ref }),
        );
        if (!created) return;
        const rows = await tx
          .execute<{ id: number; name: string }>(
            sql`select id::int, name from queue_jobs where payload ->> 'ref' = ${ref} order by id`,
          )
          .then(rowsOf);
        for (const { id, name } of rows) ledger.enqueued.push({ id, name, ref: `${ref}/${name}` });
        ledger.note(`send ${JSON.stringify(value)} to ${JSON.stringify(rows)}`);
      });
    await Promise.all([send(), send(), sendEarlier()]);
    sendEarlier = send;
    const names = ledger.enqueued
      .filter((job) => job.ref.startsWith(`${ref}/`))
      .map((job) => job.name);
    ledger.check("a message reaches each subscriber once", names.join() === "notice,audit", ref);
  };
}

/**
 * @returns A function that generates and enqueues a request's jobs, and sometimes sends a message.
 */
export function createRequests(app: App, random: Random) {
  const { db, queue, ledger } = app;
  let turn = 0;
  const generator: RequestGenerator = {
    random,
    next: () => ({ turn: ++turn, ref: `r${turn}` }),
    maybeBreak(ref) {
      if (random.next() < 0.5) ledger.failingRefs.add(ref);
      return ref;
    },
    versions: ledger.versions,
  };
  const sendWebhook = createWebhookSender(app, generator);
  return async (request: RequestName): Promise<void> => {
    const items: EnqueueItem[] = REQUESTS[request](generator);
    const itemsWithContext = items.map((item) => {
      const context = requestContext((item.payload as { ref: string }).ref);
      return app.hasContext ? { ...item, options: { ...item.options, context } } : item;
    });
    const jobs = await db.transaction(async (tx) => {
      await app.admin.setLimit(tx, { queue: "sync", limitKey: "b" }, { starts: TENANT_B_RATE });
      await app.admin.setLimit(tx, { queue: "sync" }, turn % 3 === 0 ? { running: 1 } : null);
      return queue.enqueueMany(tx, itemsWithContext);
    });
    for (const [index, { name, payload, options }] of items.entries()) {
      const id = jobs[index]?.id ?? 0;
      ledger.enqueued.push({ id, name, ref: (payload as { ref: string }).ref });
      ledger.note(`enqueue ${name} ${id} ${JSON.stringify({ ...payload, ...options })}`);
    }
    if (turn % 3 === 0) await sendWebhook();
    if (turn % 4 === 0)
      for (const restarts of [false, true]) await refresh(app, generator, restarts);
    else if (turn % 4 < 3) await regenerate(app, generator);
  };
}
