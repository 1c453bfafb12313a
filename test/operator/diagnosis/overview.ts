import type { ProblemOptions } from "drizzle-queue/admin";
import { readProblemOptions } from "../../../src/admin/alarms/list-problems.js";
import { describeForTerminal } from "../../../src/admin/alarms/terminal-text.js";
import type { PgExecutor } from "../../../src/db/executor.js";
import { readOverviewData } from "../../../src/operator/diagnosis/read-views.js";
import { admin, queue } from "../../admin/alarms/scene.js";

/** The overview's alarms and notes as plain text, whatever the page's layout. */
export async function readIncidents(db: PgExecutor, options?: ProblemOptions, app = queue) {
  const rules = readProblemOptions("test", app, options);
  const { incidents, now } = await readOverviewData({ admin, db, tables: app.tables }, {}, rules);
  return incidents.map((each) => ({ ...describeForTerminal(each, now), isProblem: each.isAlarm }));
}
