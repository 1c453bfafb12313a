import { expect, test } from "vitest";
import { compileFixtures } from "./compile-fixtures.js";

test("undefined filters are compile errors without exactOptionalPropertyTypes too", {
  timeout: 120_000,
}, () => {
  const file = "../../types/undefined-filters.test-d.ts";
  const errors = compileFixtures("0.45", [file], { exactOptionalPropertyTypes: false });
  expect(errors.get(file)).toEqual([]);
});
