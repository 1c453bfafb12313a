import { expect, test } from "vitest";
import { parseTypedCount, parseTypedDuration } from "../../../src/operator/input/typed-numbers.js";
import { random } from "../../support/seed.js";

const count = (text: string) => parseTypedCount("Jobs", text, 1_000_000);
const duration = (text: string) =>
  parseTypedDuration("Time", text, { field: "minutes", maxMs: 30 * 86_400_000 });

test.for([
  "1000",
  " 1000 ",
  "1.000",
  "1,000",
  "1 000",
  "1\u00a0000",
  "1\u202f000",
  "1'000",
  "１０００",
])("%j is a thousand", (text) => expect(count(text)).toBe(1_000));

test.for(["", "0", "-1", "1.5", "1,00", "1e3", "0x10", "1,000.000", "ten", "1,000,001"])(
  "%j is not a count",
  (text) => expect(() => count(text)).toThrow('"Jobs" must be a whole number from 1 to 1,000,000'),
);

test.for(["90", "90m", "90 min", "90 Mins", "1,5h", "1.5 hours", "1h30m", "1 hr 30 min", "5400s"])(
  "%j is an hour and a half",
  (text) => expect(duration(text)).toBe(5_400_000),
);

test.for([
  ...["", "soon", "0", "-5", "1:30", "1h 30", "2 months", "1 000", "1.2.3", "5 x"].map(
    (text) => [text, '"Time" must be a length of time, such as'] as const,
  ),
  ["1.500", "a decimal or a thousands separator"],
  ["1,500 s", "a decimal or a thousands separator"],
  ["31 days", '"Time" must be at most 30 d, not "31 days".'],
] as const)("%j is refused as a time", ([text, message]) =>
  expect(() => duration(text)).toThrow(message),
);

test("numbers in any country's format keep their value, or are refused as unclear", () => {
  for (const locale of ["en", "de", "fr", "de-CH", "sv", "pt-BR", "ja"])
    for (let round = 0; round < 200; round++) {
      const whole = Math.ceil(random() ** 4 * 1_000_000);
      expect(count(whole.toLocaleString(locale))).toBe(whole);
      const hundredths = Math.ceil(random() * 99_999);
      expect(duration((hundredths / 100).toLocaleString(locale))).toBe(hundredths * 600);
    }
});
