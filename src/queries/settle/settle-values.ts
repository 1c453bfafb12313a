import type { Value } from "../../drizzle/executor.js";
import { listValues } from "../fence.js";
import { followUpValue } from "./follow-ups.js";
import type { SettleItem, Settlement } from "./settle-jobs.js";
import { waysOf } from "./settle-shape.js";

type End = Extract<Settlement, { way: "end" }>;

/** The values that the parts of a settling statement name (`settle-jobs.ts`). */
export function settleValues(
  items: readonly SettleItem[],
  processedKeysMs: number | null,
): Record<string, Value> {
  const values: Record<string, Value> = { processed_keys_ms: processedKeysMs };
  for (const way of waysOf(items)) {
    const ofWay = items.filter((item) => item.settlement.way === way);
    values[`${way}_count`] = ofWay.length;
    Object.assign(values, listValues(way, ofWay));
  }
  const ends: string[] = [];
  for (const { id, settlement } of items) {
    const said = saidOf(settlement);
    if (said !== undefined) ends.push(`"${id}":${said}`);
  }
  values["ends"] = `{${ends.join(",")}}`;
  values["progress"] = progressValue(items);
  values["follow_ups"] = followUpValue(items);
  values["journal_worker"] = items[0]?.journalWorker ?? null;
  return values;
}

/** The last reports, by the ids of their jobs. */
function progressValue(items: readonly SettleItem[]): string {
  const reported = items.filter(({ progress }) => progress !== undefined);
  return JSON.stringify(Object.fromEntries(reported.map(({ id, progress }) => [id, progress])));
}

/** What an item says beside its way, as JSON. */
function saidOf(settlement: Settlement): string | undefined {
  if (settlement.way === "end") return endText(settlement);
  if ("result" in settlement) return `{"result":${settlement.result}}`;
  if (settlement.way === "restart")
    return `{"payload":${settlement.payload},"received":${JSON.stringify(settlement.received)}}`;
  if (settlement.way !== "leave") return undefined;
  const { error, errorLine } = settlement;
  return `{"error":${error},"errorLine":${JSON.stringify(errorLine)}}`;
}

/** What is null or false is left out. */
function endText(end: End): string {
  const { status, delayMs, isUncounted, hasLostLease, error, errorLine } = end;
  let text = `{"status":"${status}"`;
  if (delayMs !== null) text += `,"delayMs":${Math.round(delayMs)}`;
  if (isUncounted) text += `,"isUncounted":true`;
  if (hasLostLease === true) text += `,"hasLostLease":true`;
  if (error !== null) text += `,"error":${error}`;
  if (errorLine !== null) text += `,"errorLine":${JSON.stringify(errorLine)}`;
  return `${text}}`;
}
