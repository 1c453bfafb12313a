import { expect, test } from "vitest";
import { formatCliError } from "../../../src/cli/terminal/error-text.js";

const withCode = (error: Error, code: string): Error => Object.assign(error, { code });

test("prints the driver's message and a remedy, without the query or its parameters", () => {
  const cause = withCode(new Error("canceling statement\n  due to statement timeout"), "57014");
  const text = formatCliError(new Error("Failed query: select $1\nparams: secret", { cause }));
  expect(text).toMatch(/^canceling statement due to statement timeout\. The statement timed out/);
  expect(text).not.toMatch(/secret|select/);
});

test("lists the error of each address if the host has several", () => {
  const errors = ["::1", "127.0.0.1"].map((host) => new Error(`connect ECONNREFUSED ${host}:5432`));
  expect(formatCliError(new AggregateError(errors))).toBe(
    "Could not connect to the database: connect ECONNREFUSED ::1:5432; connect ECONNREFUSED 127.0.0.1:5432. Check --url or DATABASE_URL.",
  );
});

test("calls a TypeError a bug, unless it has a code", () => {
  expect(formatCliError(new TypeError("x is undefined"))).toMatch(
    /^This is a bug in drizzle-queue\. Please report it\. TypeError: x is undefined\n +at /,
  );
  expect(formatCliError(withCode(new TypeError("Invalid URL"), "ERR_INVALID_URL"))).toMatch(
    /^Invalid URL\. Percent-encode/,
  );
});

test.each([
  { code: "ERR_MODULE_NOT_FOUND" },
  { code: "MODULE_NOT_FOUND" },
  { code: "ERR_PACKAGE_PATH_NOT_EXPORTED" },
  { code: "EACCES", path: "prices.json" },
])("$code is not reported as a failure to connect", (fields) => {
  expect(formatCliError(Object.assign(new Error("No file"), fields))).toBe("No file");
});
