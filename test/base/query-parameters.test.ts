import { DrizzleQueryError } from "drizzle-orm";
import fc from "fast-check";
import { expect, test } from "vitest";
import { withoutQueryParameters } from "../../src/base/query-parameters.js";
import { sanitizeError } from "../../src/base/sanitize-error.js";

const noise = fc.string({
  unit: fc.constantFrom(
    "\n",
    "\n    at ",
    "\nparams: ",
    "Failed query: ",
    '"',
    "$&",
    "x".repeat(900),
  ),
});

test("redacts all parameters of a query error that is embedded in arbitrary text", () => {
  fc.assert(
    fc.property(noise, noise, noise, (prefix, query, value) => {
      const { message, stack } = new DrizzleQueryError(query, [`s3cret${value}s3cret`]);
      const reworded = Object.assign(new Error("Other"), { stack });
      for (const thrown of [new Error(prefix + message), prefix + stack, reworded])
        expect(JSON.stringify(sanitizeError(thrown))).not.toContain("s3cret");
    }),
  );
});

test.for(["Invalid params: page", "Failed query: select 1", 'invalid input from user: "ada"'])(
  "leaves an error message without query parameters unchanged: %j",
  (text) => expect(withoutQueryParameters(text)).toBe(text),
);

test.for([
  "invalid input value for enum plan",
  "date/time field value out of range",
  "malformed array literal",
])("removes the quoted value from the PostgreSQL error message %j", (message) => {
  expect(withoutQueryParameters(`${message}: "s3cret"`)).toBe(message);
});

test("redacts the number in an out-of-range error", () => {
  const message = 'Failed: value "4111111111111111" is out of range for type integer';
  expect(withoutQueryParameters(message)).toBe("Failed: value");
});
