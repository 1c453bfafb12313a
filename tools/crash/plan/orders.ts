import type { Level } from "./level.js";
import { createRandom, type Random } from "./random.js";
import { TENANTS } from "./rates.js";

/** What a job is made to do. */
export type OrderKind =
  /** Commits its effect together with its completion. */
  | "effect"
  /** Has no effect in the database; the worker completes it when the handler returns. */
  | "settle"
  | "delayed"
  /** Throws at its first attempts. */
  | "flaky"
  /** Kills its process at each attempt. */
  | "poison"
  /** Has an idempotency key that three producers use. */
  | "keyed"
  | "keyed-settle"
  /** Runs for three leases. */
  | "long"
  /** Blocks its process's only thread. */
  | "blocking"
  /** Never ends; its time runs out. */
  | "hanging"
  /** Ends itself with a verdict. */
  | "hopeless"
  | "snoozing"
  /** Takes its time within its commit. */
  | "slow-commit"
  /** Its first holder's words arrive while another holds it: a commit's, or those of settling. */
  | "contested"
  | "contested-settle"
  /** Enqueues another job in its commit. */
  | "parent"
  /** Follows a job that has failed; nobody orders it. */
  | "echo"
  /** Works long enough for somebody to ask for its end. */
  | "unwanted"
  | "nasty"
  /** Takes steps and waits between them, also for jobs of its own. */
  | "durable"
  /** Writes output in its steps and between them. */
  | "streaming"
  /** A job that a step has enqueued, and its twin that fails for good. */
  | "leaf"
  | "broken-leaf"
  /** Runs together with others of its kind, and commits with them; some throw at their first attempts. */
  | "batched"
  /** Has an ordering key that many others have too; some throw at their first attempt. */
  | "ordered"
  /** The same without a commit, so that the statement that completes it starts the next job of its key. */
  | "ordered-settle"
  /** Has a limit key that many others have too; some throw at their first attempt. */
  | "limited"
  /** Has no limit key, in the queue of those that have one. */
  | "keyless"
  /** Has a limit key with a rate, in a queue with a rate. */
  | "rated"
  /** The same, and the transaction that enqueues it changes the limit of its limit key. */
  | "upgrading"
  /** The same, and its first attempt holds its limit key or its queue. */
  | "holding"
  /** Replaces the payload of the job of its ordering key that waits. Only at crash points, and in a fleet of two versions. */
  | "debounced";

/** One job that a producer is to enqueue. */
export interface Order {
  /** Names the job in every ledger; jobs with one key share it. */
  readonly no: number;
  readonly kind: OrderKind;
  /** When, after the start of the run. */
  readonly atMs: number;
  readonly producer: number;
  /** In a transaction with a row of the app, several at once, by itself, or by the SQL function of 0.2.0. */
  readonly way: "transaction" | "batch" | "now" | "sql";
  /** The transaction is rolled back on purpose. */
  readonly rollsBack: boolean;
  /** How long the handler works, in milliseconds. */
  readonly workMs: number;
  /** How many attempts throw. */
  readonly fails: number;
}

/** The ordering keys: few enough that each always has jobs that wait. */
export const LINES = 4;

/** The ordering key of an ordered job. */
export const lineOf = (no: number): string => `line ${no % LINES}`;

/** The limit key of a limited job: few enough that each always has jobs that wait. */
export const customerOf = (no: number): string => `customer ${no % LINES}`;

/** How many of 1,000 jobs are of each kind, or where the level says it; the rest is `effect`. */
const MIX: readonly (readonly [OrderKind, number | "half of contested"])[] = [
  ["settle", 90],
  ["ordered-settle", 60],
  ["delayed", 100],
  ["flaky", 80],
  ["keyed", 60],
  ["keyed-settle", 10],
  ["snoozing", 20],
  ["slow-commit", 30],
  ["parent", 40],
  ["ordered", 100],
  ["nasty", 10],
  ["hopeless", 10],
  ["long", 4],
  ["blocking", 2],
  ["hanging", 5],
  ["contested", "half of contested"],
  ["contested-settle", "half of contested"],
  // Each kills three processes; more of them would leave no time for other faults.
  ["poison", 1],
];

const EARLY: ReadonlySet<OrderKind> = new Set(["long", "blocking", "poison"]);

/** Decides what is enqueued, by whom and when: the same level and seed give the same orders. */
export function makeOrders(level: Level, seed: number): Order[] {
  if (level.name === "throughput") return alike(level);
  return level.name === "point" ? oneOfEach(level) : mixed(level, seed);
}

/** All at once at the start, so that no worker is ever idle; each takes a slot, and hardly the machine, for a while. */
const alike = ({ jobs, producers }: Level): Order[] =>
  Array.from({ length: jobs }, (_, index) => ({
    no: index + 1,
    kind: "effect",
    atMs: 0,
    producer: (index % producers) + 1,
    way: "batch",
    rollsBack: false,
    workMs: 250,
    fails: 0,
  }));

/** One job of each kind, in each of the ways to enqueue; nothing that kills its process. */
function oneOfEach({ leaseMs }: Level): Order[] {
  const kinds: readonly OrderKind[] = [
    "effect",
    "settle",
    "flaky",
    "keyed",
    "keyed",
    "keyed-settle",
    "snoozing",
    "parent",
    "hopeless",
    "long",
    "delayed",
    "ordered",
    "ordered",
    "ordered",
    "durable",
    "batched",
    "batched",
    "batched",
    "limited",
    "limited",
    "limited",
    "keyless",
    "ordered-settle",
    "ordered-settle",
    "ordered-settle",
    "upgrading",
    "holding",
    "debounced",
  ];
  const ways = ["transaction", "batch", "now"] as const;
  return kinds.map((kind, index) => ({
    no: noOf(kind, index),
    kind,
    atMs: 0,
    producer: 1,
    way: isTransaction(kind) ? "transaction" : (ways[index % ways.length] ?? "now"),
    rollsBack: false,
    // The next job of an ordering key is to be there when the one before it ends.
    workMs: { long: leaseMs * 1.2, "ordered-settle": 100 }[kind as string] ?? 5,
    fails: kind === "flaky" ? 1 : 0,
  }));
}

/**
 * The enqueue of a job with steps has to be over when its message is sent. One by itself may be carried out after its
 * producer has given it up.
 */
const isTransaction = (kind: OrderKind): boolean =>
  ["keyed", "keyed-settle", "durable", "debounced", "upgrading"].includes(kind);

/** Keyed jobs are one, and ordered and limited ones of one key. */
function noOf(kind: OrderKind, index: number): number {
  if (kind === "keyed") return 4;
  return kind.startsWith("ordered") || kind === "limited" ? (index + 1) * LINES : index + 1;
}

function mixed(level: Level, seed: number): Order[] {
  const random = createRandom(seed ^ 0x5eed);
  const kinds = random.shuffle(kindsOf(level));
  const spanMs = level.chaosMs * 0.92;
  const turns = kinds.filter(isContested).length;
  let turnsTaken = 0;
  // One after another: where all processes contend at once, nobody is left to take over.
  const turn = (): number => Math.round(spanMs * (0.1 + (0.6 * turnsTaken++) / turns));
  return kinds
    .flatMap((kind, index): Order[] => {
      const order = makeOrder(random, level, { no: index + 1, kind, spanMs });
      if (isContested(kind)) return [{ ...order, rollsBack: false, atMs: turn() }];
      if (kind !== "keyed" && kind !== "keyed-settle") return [order];
      // Every producer enqueues it, at about the same time.
      return Array.from({ length: level.producers }, (_, producer) => ({
        ...order,
        producer: producer + 1,
        atMs: order.atMs + random.integer(0, 150),
        rollsBack: random.next() < 0.2,
      }));
    })
    .concat(
      unwanted(level, seed),
      durable(level, seed),
      batched(level, seed),
      limited(level, seed),
      debounced(level, seed),
      rated(level, seed),
      streaming(level, seed),
    )
    .map((order) => (goesBySql(level, order) ? { ...order, way: "sql" as const } : order))
    .sort((a, b) => a.atMs - b.atMs);
}

/** How long such a job works: long enough that somebody asks, and that a renewal comes before its end. */
export const workOfUnwanted = (leaseMs: number): number => Math.round(leaseMs * 1.5);

/** Drawn by themselves, so that the other jobs of a seed are what they were without them. */
function unwanted(level: Level, seed: number): Order[] {
  const random = createRandom(seed ^ 0x0def5);
  const spanMs = level.chaosMs * 0.8;
  return Array.from({ length: level.unwanted }, (_, index) =>
    makeOrder(random, level, { no: level.jobs + index + 1, kind: "unwanted", spanMs }),
  );
}

/** Drawn by themselves too. They come early, since each has several runs. */
function durable(level: Level, seed: number): Order[] {
  const random = createRandom(seed ^ 0xd04ab1e);
  const spanMs = level.chaosMs * 0.8;
  const first = level.jobs + level.unwanted + 1;
  return Array.from({ length: level.durable }, (_, index) =>
    makeOrder(random, level, { no: first + index, kind: "durable", spanMs }),
  );
}

/** Drawn by themselves too. They come in clusters, as from one transaction of an app. */
function batched(level: Level, seed: number): Order[] {
  const random = createRandom(seed ^ 0xba7c4);
  const first = level.jobs + level.unwanted + level.durable + 1;
  let cluster: Pick<Order, "atMs" | "producer"> | undefined;
  return Array.from({ length: level.batched }, (_, index) => {
    const facts = { no: first + index, kind: "batched", spanMs: level.chaosMs * 0.9 } as const;
    const order = makeOrder(random, level, facts);
    if (cluster === undefined || random.next() < 0.1) cluster = order;
    const { atMs, producer } = cluster;
    return { ...order, atMs, producer, way: "batch", rollsBack: false };
  });
}

/** Drawn by themselves too. Every fifth job of their queue has no key. */
function limited(level: Level, seed: number): Order[] {
  const random = createRandom(seed ^ 0x11317ed);
  const spanMs = level.chaosMs * 0.8;
  const first = level.jobs + level.unwanted + level.durable + level.batched + 1;
  return Array.from({ length: level.limited }, (_, index) =>
    makeOrder(random, level, {
      no: first + index,
      kind: index % 5 === 4 ? "keyless" : "limited",
      spanMs,
    }),
  );
}

/** Drawn by themselves too, as many as have a limit key. */
function debounced(level: Level, seed: number): Order[] {
  if (level.beside === undefined) return [];
  const random = createRandom(seed ^ 0xdeb0);
  const spanMs = level.chaosMs * 0.9;
  const others = level.jobs + level.unwanted + level.durable + level.batched + level.limited;
  const first = others + level.rated + Math.floor(level.durable / 2) + 1;
  return Array.from({ length: level.limited }, (_, index) =>
    makeOrder(random, level, { no: first + index, kind: "debounced", spanMs }),
  );
}

/** Each tenant gets more jobs in a burst than its rate lets start. */
const BURST = 5 * TENANTS;

/** Drawn by themselves too. */
function rated(level: Level, seed: number): Order[] {
  const random = createRandom(seed ^ 0x4a7ed);
  const first = level.jobs + level.unwanted + level.durable + level.batched + level.limited + 1;
  const betweenMs = (level.chaosMs * 0.8 * BURST) / level.rated;
  return Array.from({ length: level.rated }, (_, index) => {
    const kind = random.next() < 0.8 ? "rated" : random.pick(["upgrading", "holding"] as const);
    const order = makeOrder(random, level, { no: first + index, kind, spanMs: 1_000 });
    const burstMs = level.calmMs + Math.round(Math.floor(index / BURST) * betweenMs);
    return { ...order, atMs: burstMs + order.atMs };
  });
}

/** Drawn by themselves too, half as many as take other steps. */
function streaming(level: Level, seed: number): Order[] {
  const random = createRandom(seed ^ 0x57ea);
  const spanMs = level.chaosMs * 0.8;
  const others = level.jobs + level.unwanted + level.durable + level.batched + level.limited;
  return Array.from({ length: level.durable / 2 }, (_, index) =>
    makeOrder(random, level, { no: others + level.rated + index + 1, kind: "streaming", spanMs }),
  );
}

const BY_SQL: ReadonlySet<OrderKind> = new Set(["effect", "ordered", "limited", "keyless"]);

/** The function that 0.2.0 has printed stays in the database, and is called in every phase. */
const goesBySql = ({ beside }: Level, { kind, way, no }: Order): boolean =>
  beside !== undefined && BY_SQL.has(kind) && way === "transaction" && no % 3 !== 0;

const isContested = (kind: OrderKind): boolean => kind.startsWith("contested");

function kindsOf({ jobs, contested }: Level): OrderKind[] {
  const special = MIX.flatMap(([kind, share]) => {
    const length = typeof share === "number" ? Math.round((jobs * share) / 1_000) : contested / 2;
    return Array.from({ length }, () => kind);
  });
  const plain = Array.from({ length: jobs - special.length }, (): OrderKind => "effect");
  return [...special, ...plain];
}

interface OrderFacts {
  readonly no: number;
  readonly kind: OrderKind;
  readonly spanMs: number;
}

function makeOrder(random: Random, level: Level, { no, kind, spanMs }: OrderFacts): Order {
  const way = random.pick(["transaction", "transaction", "batch", "now"] as const);
  return {
    no,
    kind,
    // What takes long, or keeps others from working, comes early: the run is to come to its end.
    atMs: Math.round(random.next() * spanMs * (EARLY.has(kind) ? 0.4 : 1)),
    producer: random.integer(1, level.producers),
    way: isTransaction(kind) ? "transaction" : way,
    rollsBack: way === "transaction" && random.next() < 0.08,
    workMs: workOf(random, level, kind),
    fails: failsOf(random, kind),
  };
}

function failsOf(random: Random, kind: OrderKind): number {
  if (kind === "flaky") return random.integer(1, 4);
  if (kind === "batched") return random.next() < 0.05 ? random.integer(1, 2) : 0;
  return (kind === "ordered" || kind === "limited") && random.next() < 0.1 ? 1 : 0;
}

function workOf(random: Random, { leaseMs }: Level, kind: OrderKind): number {
  if (kind === "long") return leaseMs * 3;
  if (kind === "unwanted") return workOfUnwanted(leaseMs);
  if (kind === "slow-commit") return Math.round(leaseMs * (0.2 + random.next() * 0.25));
  if (kind === "blocking") return Math.round(leaseMs * (0.2 + random.next()));
  // Long enough that the others of its key wait for its end.
  if (kind === "limited" || kind === "rated") return random.integer(10, 200);
  return random.next() < 0.1 ? random.integer(50, 400) : random.integer(0, 20);
}
