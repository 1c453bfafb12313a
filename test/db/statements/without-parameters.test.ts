import { expect, test } from "vitest";
import { inlineParameters } from "../../../src/db/statements/statement.js";

test("does not treat $1 in a quoted identifier as a parameter", () => {
  const text = 'update "app$1"."jobs" set a = $1 where b = $2';
  expect(inlineParameters({ name: "x", text, values: [1, null] })).toBe(
    'update "app$1"."jobs" set a = (1) where b = null',
  );
});
