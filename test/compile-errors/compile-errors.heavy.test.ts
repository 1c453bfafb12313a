import { beforeAll, describe, expect, test } from "vitest";
import {
  type CompileError,
  compileFixtures,
  DRIZZLE_MAJORS,
  readExpectedErrors,
} from "./compile-fixtures.js";

const validFixtures = ["accepted.ts", "accepted-steps.ts", "accepted-helpers.ts"];
const invalidFixturesByMajor = {
  "0.45": ["refused.ts", "refused-steps.ts", "definition-mistakes.ts", "schema-0.45.ts"],
  "1.0": ["refused.ts", "refused-steps.ts", "relations-1.0.ts"],
};

describe.each(DRIZZLE_MAJORS)("with drizzle-orm %s", (major) => {
  let errors: ReadonlyMap<string, CompileError[]>;
  beforeAll(() => {
    errors = compileFixtures(major, [...validFixtures, ...invalidFixturesByMajor[major]]);
  }, 240_000);

  test.each(validFixtures)("%s compiles without errors", (fixture) => {
    expect(errors.get(fixture)).toEqual([]);
  });

  test.each(invalidFixturesByMajor[major])("%s has no unexpected compile errors", (fixture) => {
    const annotatedLines = new Set(
      readExpectedErrors(fixture).map(({ annotationLine }) => annotationLine),
    );
    expect(
      errors.get(fixture)?.filter(({ annotationLine }) => !annotatedLines.has(annotationLine)),
    ).toEqual([]);
  });

  test.each(
    invalidFixturesByMajor[major].flatMap((fixture) =>
      readExpectedErrors(fixture).map((expected) => ({ fixture, ...expected })),
    ),
  )("$fixture line $annotationLine fails to compile with $code: $message", (expected) => {
    const { fixture, annotationLine, code, message, span } = expected;
    const found =
      errors.get(fixture)?.filter((error) => error.annotationLine === annotationLine) ?? [];
    expect(found).toEqual([expect.objectContaining({ message: expect.stringContaining(message) })]);
    expect(code.split("/")).toContain(found[0]?.code);
    expect(found[0]).toMatchObject(span === undefined ? {} : { span });
  });
});
