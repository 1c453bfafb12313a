import { describe, expect, test } from "vitest";
import { tableNames } from "../../../src/db/table-names.js";
import { checkServer, type ServerInfo } from "../../../src/operator/doctor/check-server.js";
import {
  type SnapshotHolder,
  toSnapshotFinding,
} from "../../../src/operator/doctor/check-snapshots.js";
import { checkVacuum, type TableInfo } from "../../../src/operator/doctor/check-vacuum.js";
import type { Finding } from "../../../src/operator/doctor/finding.js";

const now = new Date("2026-11-01T12:00:00Z");
const minutesAgo = (minutes: number): Date => new Date(Number(now) - minutes * 60_000);
const summarize = (findings: readonly Finding[]) =>
  findings.map(({ level, check }) => `${level} ${check}`);

const server: ServerInfo = {
  now,
  version: "18.4",
  database: "app",
  isReadOnly: false,
  hasAutovacuum: true,
  statementTimeoutMs: 0,
  isolationLevel: "read committed",
  connections: 10,
  maxConnections: 100,
  notificationQueueUsage: 0,
  hiddenSessions: 0,
  encoding: "UTF8",
};
const jobs: TableInfo = {
  name: "queue_jobs",
  indexes: [],
  settings: [
    "fillfactor=60",
    "autovacuum_vacuum_scale_factor=0.01",
    "autovacuum_vacuum_cost_delay=0",
  ],
  updates: 1_000_000,
  hotUpdates: 500_000,
  liveRows: 1_000_000,
  deadRows: 200_000,
  vacuumedAt: minutesAgo(1),
};

describe("server checks", () => {
  test.each<[Partial<ServerInfo>, string[]]>([
    [{}, []],
    [{ isReadOnly: true }, ["error read_only"]],
    [{ connections: 90 }, ["warning connections"]],
    [{ notificationQueueUsage: 0.6 }, ["warning notifications"]],
    [{ statementTimeoutMs: 500 }, ["hint statement_timeout"]],
    [{ statementTimeoutMs: 30_000 }, []],
    [{ hiddenSessions: 3 }, ["hint privileges"]],
    [{ encoding: "WIN1252" }, ["warning encoding"]],
  ])(
    "doctor flags only harmful settings and missing privileges, given a server with %o",
    (facts, expected) => {
      expect(summarize(checkServer({ ...server, ...facts }, false))).toEqual(expected);
    },
  );

  test("behind a pooler, doctor names prepareBehindProxy and its condition", () => {
    const [finding] = checkServer(server, true);
    expect(finding?.remedy).toMatch(/If the pooler supports prepared .* prepareBehindProxy: true/);
  });
});

describe("vacuum checks of the jobs table", () => {
  const check = (table: Partial<TableInfo>, facts: Partial<ServerInfo> = {}) =>
    checkVacuum({ ...jobs, ...table }, { ...server, ...facts }, tableNames());

  test.each<[Partial<TableInfo>, string[]]>([
    [{}, []],
    [{ hotUpdates: 100_000 }, ["warning hot_updates"]],
    [{ updates: 1_000, hotUpdates: 0 }, []],
    [{ deadRows: 600_000 }, ["warning dead_rows"]],
    [{ liveRows: 10, deadRows: 5_000 }, []],
    [{ settings: ["fillfactor=60"] }, ["hint storage_settings"]],
  ])(
    "doctor flags only harmful statistics and storage settings, given a table with %o",
    (table, expected) => {
      expect(summarize(check(table))).toEqual(expected);
    },
  );

  test("reports that autovacuum is off for the whole server", () => {
    expect(check({}, { hasAutovacuum: false }).map(({ fact }) => fact)).toEqual([
      expect.stringContaining("Autovacuum is off for the whole server"),
    ]);
  });
});

describe("old snapshot check", () => {
  const process: SnapshotHolder = {
    kind: "process",
    id: "42",
    role: "analyst",
    application: "report tool",
    database: "app",
    state: "active",
    ms: 12_000_000,
    transactions: 5,
  };
  const unknownAge = { ms: null, application: null, transactions: 1_000_000 };

  test.each<[Partial<SnapshotHolder>, string, string]>([
    [{}, "warning", 'Process 42 ("report tool") has had a transaction open for 3 h.'],
    [{ ms: 90_000, transactions: 2_000_000 }, "hint", "open for 90 s."],
    [{ ms: null, transactions: 20_000 }, "hint", "open for 20,000 transactions."],
    [
      { kind: "prepared", id: "gid", application: null, ms: 1_200_000 },
      "warning",
      "The prepared transaction gid has been pending for 20 min.",
    ],
    [
      { kind: "slot", id: "replica", ...unknownAge },
      "warning",
      "The replication slot replica is retaining an old snapshot.",
    ],
  ])("reports that %o retains an old snapshot, at level %s", (change, level, text) => {
    expect(toSnapshotFinding({ ...process, ...change })).toMatchObject({
      level,
      fact: expect.stringContaining(text),
    });
  });
});
