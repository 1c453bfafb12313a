/** The kinds of enqueue that `enqueue-kinds` compares. Each differs from the plain one in one way. */
import type { EnqueueOptions, QueueLimit } from "drizzle-queue";

export interface EnqueueKind {
  /** Defaults to `enqueue`. */
  readonly method?: "enqueueNow" | "enqueueMany" | "send" | "sendNow";
  /** Options of `defineJob`. */
  readonly job?: object;
  readonly options?: EnqueueOptions;
  readonly limit?: QueueLimit;
  /** The jobs of one `enqueueMany`. */
  readonly batchSize?: number;
}

type Payload = { readonly n: number };
type KeyOf = (payload: Payload) => string;

const newKey: KeyOf = ({ n }) => `key ${n}`;
const oneOfTenKeys: KeyOf = ({ n }) => `key ${n % 10}`;

const HOUR = { hours: 1 } as const;
const DEBOUNCE = { key: oneOfTenKeys, delay: HOUR, maxDelay: HOUR } as const;
const SUBSCRIBER = { on: "changed" } as const;

export const PLAIN = "plain";
export const ORDERED = "ordering key";

export const ENQUEUE_KINDS: Readonly<Record<string, EnqueueKind>> = {
  [PLAIN]: {},
  "idempotency key": { job: { idempotencyKey: newKey } },
  [ORDERED]: { job: { orderingKey: oneOfTenKeys } },
  "debounce, replaces a job": { job: { debounce: DEBOUNCE } },
  "debounce, new key": { job: { debounce: { ...DEBOUNCE, key: newKey } } },
  "debounce, cancelsRunning": { job: { debounce: { ...DEBOUNCE, cancelsRunning: true } } },
  "while open, new key": { job: { idempotencyKey: newKey, keepKey: "while open" } },
  "while open, duplicate": { job: { idempotencyKey: oneOfTenKeys, keepKey: "while open" } },
  "keepKey of an hour": { job: { idempotencyKey: newKey, keepKey: HOUR } },
  "limit key": { job: { limitKey: oneOfTenKeys }, limit: { perKey: { running: 1 } } },
  delay: { options: { delay: HOUR } },
  tags: { job: { tags: (payload: Payload) => ({ order: newKey(payload) }) } },
  "backlog limit": { limit: { waiting: { jobs: 1_000_000 } } },
  startWithin: { job: { startWithin: HOUR } },
  finishWithin: { job: { finishWithin: HOUR } },
  enqueueNow: { method: "enqueueNow" },
  "enqueueNow, debounce": { method: "enqueueNow", job: { debounce: DEBOUNCE } },
  "enqueueMany of 3": { method: "enqueueMany", batchSize: 3 },
  "enqueueMany of 3, idempotency keys": {
    method: "enqueueMany",
    batchSize: 3,
    job: { idempotencyKey: newKey },
  },
  "send, no subscriber": { method: "send" },
  "send, one subscriber": { method: "send", job: SUBSCRIBER },
  "send, a debounced subscriber": { method: "send", job: { ...SUBSCRIBER, debounce: DEBOUNCE } },
  "sendNow, one subscriber": { method: "sendNow", job: SUBSCRIBER },
};
