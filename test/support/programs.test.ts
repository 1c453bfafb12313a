import process from "node:process";
import { afterEach, expect, test, vi } from "vitest";
import { findProgram, requireInCi } from "./programs.js";

afterEach(() => void vi.unstubAllEnvs());

test("a missing program fails its tests in CI, and only skips them elsewhere", () => {
  vi.stubEnv("CI", undefined);
  expect(requireInCi("pgbouncer", false)).toBe(false);
  vi.stubEnv("CI", "true");
  expect(() => requireInCi("pgbouncer", false)).toThrow("need pgbouncer");
  expect(requireInCi("pgbouncer", true)).toBe(true);
});

test("passes over a program that is missing or does not run", () => {
  expect(findProgram(["/missing/program", "/usr/bin/false", process.execPath])).toBe(
    process.execPath,
  );
});
