/** Keeps docs/reference/dba.md true. `test/source/statements.test.ts` checks its statement names. */
import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { timing } from "../../src/base/time.js";
import { beginWithSettingsSql, sessionSetupSql } from "../../src/db/connections/session.js";
import { MARKER_LOCK_CLASS } from "../../src/db/transactions/transaction-settings.js";

const page = readFileSync("docs/reference/dba.md", "utf8");

test("the page lists exactly the settings of a worker's sessions", () => {
  const { responseTimeoutMs } = timing;
  const sql = sessionSetupSql("main", responseTimeoutMs) + beginWithSettingsSql(responseTimeoutMs);
  const settings = sql.match(/(?<=\bset (local )?)(?!application_name)\w+ = [^;]+/g);
  expect(new Set(page.match(/(?<=`)\w+ = [^`]+/g))).toEqual(new Set(settings));
});

test("the page identifies the marker lock", () => {
  expect(page).toContain(`\`classid\` is ${MARKER_LOCK_CLASS}`);
});
