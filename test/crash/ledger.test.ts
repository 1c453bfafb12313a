import { expect, test } from "vitest";
import type { AuditEntry } from "../../tools/crash/ledger/entries.js";
import { omitNeverVisibleRows } from "../../tools/crash/ledger/read-ledger.js";

const entry = (jobId: number, op: AuditEntry["op"], xid: string) =>
  ({ jobId, op, xid }) as AuditEntry;

test("the audit log check ignores a job that one transaction both inserted and deleted", () => {
  const judged = [entry(2, "INSERT", "7"), entry(2, "DELETE", "8"), entry(3, "INSERT", "7")];
  const withdrawn = [entry(1, "INSERT", "7"), entry(1, "DELETE", "7")];
  expect(omitNeverVisibleRows([...withdrawn, ...judged])).toEqual(judged);
});
