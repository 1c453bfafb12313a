import { type Finding, listText } from "../admin/report/finding.js";
import { noneWithoutGrant } from "../admin/user-schedules.js";
import type { Examined } from "./check.js";

const KINDS = [
  {
    hasError: true,
    fact: "User schedules of these jobs error, and enqueue nothing",
    remedy: "See why: npx drizzle-queue user-schedules --stuck",
  },
  {
    hasError: false,
    fact: "User schedules of these jobs were due, and no scheduler has taken them",
    remedy:
      "Run a scheduler or a drain with userSchedules: true. If the job is no longer in the code, delete their rows.",
  },
] as const;

/** Finds user schedules for which nothing is enqueued. */
export async function checkUserSchedules({ admin, db }: Examined): Promise<readonly Finding[]> {
  const stuck = await admin
    .listUserSchedules(db, { stuck: true, limit: 1_000 })
    .catch(noneWithoutGrant);
  return KINDS.flatMap(({ hasError, fact, remedy }): readonly Finding[] => {
    const ofKind = stuck.filter(({ lastError }) => (lastError !== null) === hasError);
    if (ofKind.length === 0) return [];
    const names = listText([...new Set(ofKind.map(({ name }) => name))]);
    return [{ level: "warning", check: "schedules", fact: `${fact}: ${names}.`, remedy }];
  });
}
