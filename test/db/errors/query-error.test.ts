import * as drizzle from "drizzle-orm";
import { expect, test } from "vitest";
import { DrizzleQueryError } from "../../../src/db/errors/query-error.js";

test("query errors have the class that an app imports from drizzle-orm", () => {
  expect(DrizzleQueryError).toBe(drizzle.DrizzleQueryError);
});
