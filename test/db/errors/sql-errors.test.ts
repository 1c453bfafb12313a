import { describe, expect, test } from "vitest";
import {
  isBrokenTriggerError,
  isDiskFull,
  isOutage,
  isServerError,
  sqlState,
} from "../../../src/db/errors/sql-errors.js";

describe("errors in an app's trigger", () => {
  const where = "PL/pgSQL function alert() line 2 at SQL statement";
  const createSqlError = (code: string, more = {}) =>
    Object.assign(new Error("met"), { code, ...more });

  test.each(["42P01", "42501", "20000"])(
    "treats SQLSTATE %s as a broken trigger only if it was raised inside the trigger",
    (code) => {
      expect(
        isBrokenTriggerError(new Error("Failed query", { cause: createSqlError(code, { where }) })),
      ).toBe(true);
      expect(isBrokenTriggerError(createSqlError(code)), "of the statement itself").toBe(false);
    },
  );

  test.each(["40P01", "55P03", "57014", "53200"])("treats SQLSTATE %s as transient", (code) => {
    expect(isBrokenTriggerError(createSqlError(code, { where }))).toBe(false);
  });
});

describe("the SQLSTATE of an error", () => {
  test("reads the SQLSTATE from the cause of a Drizzle error", () => {
    const driver = Object.assign(new Error("deadlock detected"), { code: "40P01" });
    expect(sqlState(new Error("Failed query", { cause: driver }))).toBe("40P01");
  });

  test.each(["EPIPE", "ECONNRESET", "CONNECTION_CLOSED"])(
    "does not mistake the connection error %s for a SQLSTATE",
    (code) => {
      const error = Object.assign(new Error("broken"), { code });
      expect(sqlState(error)).toBeUndefined();
      expect(isServerError(error)).toBe(false);
    },
  );

  test("a server shutdown leaves the statement's outcome unknown, unlike a statement timeout", () => {
    expect(isServerError(Object.assign(new Error("terminated"), { code: "57P01" }))).toBe(false);
    expect(isServerError(Object.assign(new Error("too late"), { code: "57014" }))).toBe(true);
  });
});

describe("outages", () => {
  const withCode = (code: string) => Object.assign(new Error("failed"), { code });
  const fromDrizzle = (cause: unknown) =>
    new Error("Failed query: set statement_timeout = 1", { cause });

  test.each([
    ...["57P03", "08P01", "ECONNREFUSED", "EAI_AGAIN", "CONNECTION_CLOSED", "CONNECT_TIMEOUT"].map(
      withCode,
    ),
    ...["28P01", "28000", "53300", "53100", "CERT_HAS_EXPIRED"].map(withCode),
    Object.assign(withCode("42501"), { severity: "FATAL" }),
    new Error("Cannot use a pool after calling end on the pool"),
    new Error("Connection terminated unexpectedly"),
    new Error("There was an error establishing an SSL connection"),
    new Error("timeout exceeded when trying to connect"),
    new TypeError("fetch failed", { cause: withCode("ECONNRESET") }),
  ])("$message ($code) is an outage", (error) => {
    expect([isOutage(error), isOutage(fromDrizzle(error))]).toEqual([true, true]);
  });

  test.each([
    ...["42601", "42501", "ERR_ASSERTION"].map(withCode),
    new TypeError("Cannot read properties of undefined (reading 'timeout')"),
    new RangeError("Maximum call stack size exceeded"),
    new Error("No tenant in this context"),
  ])("$message ($code) is not an outage", (error) => {
    expect([isOutage(error), isOutage(fromDrizzle(error))]).toEqual([false, false]);
  });
});

test.for([
  ['could not extend file "base/16384/16390"', true],
  ['could not write to file "base/pgsql_tmp/pgsql_tmp812.0"', false],
  ['could not resize shared memory segment "/PostgreSQL.1234" to 8388608 bytes', false],
] as const)("whether %s means a full disk: %s", ([message, expected]) => {
  const cause = Object.assign(new Error(`${message}: No space left on device`), { code: "53100" });
  expect(isDiskFull(new Error("Failed query", { cause }))).toBe(expected);
});
