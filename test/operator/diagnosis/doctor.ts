import type { Finding } from "../../../src/operator/doctor/finding.js";
import { runDoctorChecks } from "../../../src/operator/doctor/run-checks.js";
import { queue } from "../../admin/alarms/scene.js";
import type { Fixture } from "../../support/fixture.js";

/** The findings of `doctor`, without the cost of the command's own connections. */
export async function runDoctor({ db }: Fixture): Promise<readonly Finding[]> {
  const context = { tables: queue.tables, isPooled: false };
  return (await db.transaction((tx) => runDoctorChecks(tx, context))).findings;
}
