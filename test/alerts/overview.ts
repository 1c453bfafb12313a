import type { ProblemOptions } from "drizzle-queue/admin";
import { readProblemOptions } from "../../src/admin/problems/admin.js";
import { toFindings } from "../../src/admin/report/stuck-work.js";
import { readOverview } from "../../src/dashboard/overview/read-overview.js";
import type { PageRequest } from "../../src/dashboard/request.js";
import type { PgExecutor } from "../../src/db/executor.js";
import { admin, queue } from "./scene.js";

/** The overview's alarms and notes as plain text, whatever the page's layout. */
export async function readIncidents(db: PgExecutor, options?: ProblemOptions, app = queue) {
  const { stuckWork } = await readOverview(
    {
      admin,
      db,
      tables: app.tables,
      defined: { queues: [], names: [] },
      paths: {},
      query: new URLSearchParams(),
      now: new Date(),
      problemRules: readProblemOptions("test", app, options),
    } as unknown as PageRequest,
    undefined,
  );
  return stuckWork.map((issue) => ({
    ...toFindings({ ...issue, check: "problems" })[0],
    isProblem: issue.isProblem,
  }));
}
