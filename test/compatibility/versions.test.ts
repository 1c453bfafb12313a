import { existsSync, readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { FORMAT_VERSIONS, getMigrationsPath, isAtLeast, VERSIONS } from "./versions.js";

test.for([
  ["0.10.0", "0.9.0", true],
  ["0.10.0", "0.10.0", true],
  ["0.2.0", "0.10.0", false],
  ["0.1.0", "0.10.0", false],
] as const)("%s is at least %s: %s", ([version, oldest, expected]) => {
  expect(isAtLeast(version, oldest)).toBe(expected);
});

test.for([
  ["0.4.0", "0.3.0"],
  ["0.5.0", "0.5.0"],
  ["0.9.0", "0.6.0"],
] as const)("%s has the tables of %s", ([version, first]) => {
  expect(getMigrationsPath(version)).toBe(`test/compatibility/fixtures/${first}/drizzle`);
});

test("the fixtures have one migration for each table format", () => {
  const owners = VERSIONS.filter((each) =>
    existsSync(`test/compatibility/fixtures/${each}/drizzle`),
  );
  expect(owners).toEqual(FORMAT_VERSIONS);
  const migrations = owners.map((each) =>
    readFileSync(`${getMigrationsPath(each)}/0000_queue.sql`, "utf8"),
  );
  expect(new Set(migrations).size).toBe(owners.length);
});
