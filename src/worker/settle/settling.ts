import type { SettleItem } from "../../queries/settle/settle-jobs.js";
import type { Outcome } from "../attempt/outcome.js";
import type { HeldJob } from "../hold/held-job.js";

/** One outcome on its way to the database. */
export interface Settling {
  readonly held: HeldJob;
  outcome: Outcome;
  item: SettleItem;
  /** An earlier statement with it was left without an answer: it may have been written. */
  isResent: boolean;
  /** The server refused what it said, so it says less now. */
  isReduced: boolean;
  /** When it was tried last, a trigger of the app could not take it. */
  isFaulty: boolean;
  /** How long it is left alone when its row is locked. */
  busyMs: number;
  notBeforeMs: number;
}

/** Outcomes that leave in one statement. */
export type SettleBatch = readonly Settling[];

/** How long a locked row is left alone at first before it is tried again, in milliseconds. */
export const BUSY_MS = 25;

/** Leaves out what another worker was found to have while it waited. */
export const stillOurs = (batch: SettleBatch): Settling[] =>
  batch.filter(({ held, outcome }) => held.phase !== "over" || outcome.kind === "committed");

/** How much text it sends, in characters. */
export function textLength({ item: { settlement } }: Settling): number {
  if (settlement.way === "restart") return settlement.payload.length;
  const error = "error" in settlement ? settlement.error : null;
  const result = "result" in settlement ? settlement.result : null;
  return (error?.length ?? 0) + (result?.length ?? 0);
}
