import { backlogText } from "../admin/backlog-text.js";
import { type Finding, listText } from "../admin/report/finding.js";
import type { Examined } from "./check.js";

/** From here on a backlog is worth a hint. Its limit is in the app's code, which `doctor` does not read. */
const MANY_JOBS = 10_000;
const MANY_BYTES = 50_000_000;

/** Tells of large backlogs. */
export async function checkBacklogs({ admin, db }: Examined): Promise<readonly Finding[]> {
  const backlogs = await admin.listBacklogs(db);
  const large = backlogs.filter(({ jobs, bytes }) => jobs >= MANY_JOBS || bytes >= MANY_BYTES);
  if (large.length === 0) return [];
  return [
    {
      level: "hint",
      check: "backlog",
      fact: `Queues have a large backlog: ${listText(large.map(backlogText))}.`,
      remedy:
        "If it keeps growing, add workers, or limit it with waiting: atMost({ jobs, bytes }). Count further: drizzle-queue status --limit 1000000",
    },
  ];
}
