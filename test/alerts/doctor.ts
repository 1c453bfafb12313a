import { runDoctorChecks } from "../../src/admin/doctor/run-checks.js";
import type { Finding } from "../../src/admin-shared/finding.js";
import type { Fixture } from "../support/fixture.js";
import { queue } from "./scene.js";

/** The findings of `doctor`, without the cost of the command's own connections. */
export async function runDoctor({ db }: Fixture): Promise<readonly Finding[]> {
  const context = { tables: queue.tables, isPooled: false };
  return (await db.transaction((tx) => runDoctorChecks(tx, context))).findings;
}
