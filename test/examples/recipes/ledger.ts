/**
 * A payment provider and a warehouse. Like Stripe, they repeat their first answer for a key, even
 * an error, until they forget the key. Their state is in a file, so it survives kills and restores.
 * Only one process may use it at a time.
 */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { FailJob } from "drizzle-queue";
import type { services } from "../../../examples/recipes/payment-key.js";

export type Operation = "charge" | "ship" | "refund";
/** Only a refusal prevents the effect. A function runs between the effect and its reply. */
export type Fault = "refusal" | "500" | (() => Promise<void>);

interface State {
  effects: { operation: Operation; chargeId: string; key: string | undefined }[];
  answers: Record<string, { chargeId: string; error?: "refusal" | "500" }>;
}

export interface Ledger {
  readonly services: Omit<typeof services, "isDeclined">;
  /** What goes wrong with requests whose key is new. */
  faults: Partial<Record<Operation, Fault>>;
  lookups: "current" | "stale" | "down after a 500";
  /** The key of each request from this process. */
  readonly keys: (string | undefined)[];
  /** Everything that really happened, in order, such as "ship ch_1". */
  listEffects(): string[];
  forgetKeys(): void;
}

function createError(operation: Operation, fault: string): Error {
  if (operation === "ship" && fault === "refusal") return new FailJob("Out of stock.");
  const type = operation === "charge" && fault === "refusal" ? "StripeCardError" : "StripeAPIError";
  return Object.assign(new Error(fault), { type });
}

export function openLedger(file: string): Ledger {
  const read = (): State =>
    existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : { effects: [], answers: {} };
  const write = (state: State): void => writeFileSync(file, JSON.stringify(state));

  async function request(operation: Operation, key?: string, id?: string): Promise<string> {
    ledger.keys.push(key);
    const state = read();
    let answer = key === undefined ? undefined : state.answers[key];
    if (answer === undefined) {
      const fault = ledger.faults[operation];
      const charges = state.effects.filter((effect) => effect.operation === "charge");
      const chargeId = id ?? `ch_${charges.length + 1}`;
      answer = typeof fault === "string" ? { chargeId, error: fault } : { chargeId };
      if (fault !== "refusal") state.effects.push({ operation, chargeId, key });
      if (key !== undefined) state.answers[key] = answer;
      write(state);
      if (typeof fault === "function") await fault();
    }
    if (answer.error === undefined) return answer.chargeId;
    throw createError(operation, answer.error);
  }

  function lookUp(operation: Operation): State["effects"] {
    const hasErrored = Object.values(read().answers).some(({ error }) => error === "500");
    if (ledger.lookups === "down after a 500" && hasErrored) throw new Error("Unavailable.");
    if (ledger.lookups === "stale") return [];
    return read().effects.filter((effect) => effect.operation === operation);
  }

  const ledger: Ledger = {
    services: {
      charge: (_cents, key) => request("charge", key),
      ship: async (_order, id, key) => void (await request("ship", key, id)),
      refund: async (id, key) => void (await request("refund", key, id)),
      findCharge: async (key) => lookUp("charge").find((charge) => charge.key === key)?.chargeId,
      hasShipped: async (id) => lookUp("ship").some(({ chargeId }) => chargeId === id),
      hasRefunded: async (id) => lookUp("refund").some(({ chargeId }) => chargeId === id),
    },
    faults: {},
    lookups: "current",
    keys: [],
    listEffects: () => read().effects.map(({ operation, chargeId }) => `${operation} ${chargeId}`),
    forgetKeys: () => write({ ...read(), answers: {} }),
  };
  return ledger;
}
