import { countLegacyRows, MAX_COUNTED_ROWS } from "../../features/legacy-rows/sql.js";
import type { DoctorCheck } from "./finding.js";

/** The `doctor` check that counts jobs still stored in the 0.2.0 format. */
export const checkLegacyRows: DoctorCheck = async ({ executor, tables }) => {
  const count = await countLegacyRows(executor, tables);
  if (count === 0) return [];
  const fact = `Jobs still stored in the 0.2.0 format: ${count}${count === MAX_COUNTED_ROWS ? " or more" : ""}.`;
  const remedy =
    "Workers and drains convert them at startup. If the number does not fall to 0, restart a worker.";
  return [{ level: "hint", check: "old_rows", fact, remedy }];
};
