import { expect, test } from "vitest";
import { buildSettleFragment, type SettleItem } from "../../../src/engine/settle/sql.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";

const DONE: SettleItem = {
  id: 1,
  leaseVersion: 1,
  claimedUs: 0,
  settlement: { kind: "complete" },
  recordsIdempotencyKey: false,
};
const RETRY = { status: "queued", delayMs: 1, isUncounted: false, error: null } as const;

const COMMON_OUTCOMES: readonly SettleItem[] = [
  DONE,
  { ...DONE, recordsIdempotencyKey: true },
  { ...DONE, settlement: { kind: "complete", result: "1" } },
  { ...DONE, progress: { done: 1, of: 2, run: 1 } },
  { ...DONE, settlement: { kind: "wait", dueInMs: 1 } },
  { ...DONE, settlement: { kind: "end", ...RETRY, errorLine: null } },
];

test("writing any of the 63 combinations of common job outcomes uses one of only 13 prepared statements", () => {
  const mixes = COMMON_OUTCOMES.reduce<readonly (readonly SettleItem[])[]>(
    (without, item) => [...without, [item], ...without.map((mix) => [...mix, item])],
    [],
  );
  const names = new Set(mixes.map((items) => buildSettleFragment(items, FEATURE_SQL, null).name));
  expect([mixes.length, names.size]).toEqual([63, 13]);
});
