import { readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import ts from "typescript";
import { installFixture } from "../support/matrix/install-fixture.js";

/** The supported drizzle-orm major versions. */
export const DRIZZLE_MAJORS = ["0.45", "1.0"] as const;

export type DrizzleMajor = (typeof DRIZZLE_MAJORS)[number];

/** An error that the compiler reported, or that a comment in a fixture expects. */
export interface CompileError {
  /** The diagnostic code. A fixture may list alternatives, such as `TS2345/TS2379`. */
  readonly code: string;
  /** The full diagnostic message, or for an expected error a substring of it. */
  readonly message: string;
  /** The source text that the error underlines. Optional for an expected error. */
  readonly span: string | undefined;
  /** The line of the nearest preceding expected-error comment, or 0 if there is none. */
  readonly annotationLine: number;
}

const projectFolder = fileURLToPath(new URL("../..", import.meta.url));
const fixturePath = (fixture: string): string =>
  join(projectFolder, "test/compile-errors/fixtures", fixture);

/**
 * Compiles fixtures with the project's settings, as an app with that major of drizzle-orm would.
 */
export function compileFixtures(
  major: DrizzleMajor,
  fixtures: readonly string[],
  overrides: ts.CompilerOptions = {},
): ReadonlyMap<string, CompileError[]> {
  const options = projectOptions();
  const projectPaths = Object.entries(options.paths ?? {}).map(([name, [path]]) => [
    name,
    [join(projectFolder, path ?? "")],
  ]);
  const program = ts.createProgram(fixtures.map(fixturePath), {
    ...options,
    ...overrides,
    paths: {
      ...(Object.fromEntries(projectPaths) as ts.MapLike<string[]>),
      ...drizzlePaths(major),
    },
  });
  return new Map(fixtures.map((fixture) => [fixture, getCompileErrors(program, fixture)]));
}

function projectOptions(): ts.CompilerOptions {
  const parsed = ts.getParsedCommandLineOfConfigFile(
    join(projectFolder, "tsconfig.json"),
    {},
    {
      ...ts.sys,
      onUnRecoverableConfigFileDiagnostic: (diagnostic) => {
        throw new Error(ts.flattenDiagnosticMessageText(diagnostic.messageText, "\n"));
      },
    },
  );
  if (parsed === undefined) throw new Error("The compiler could not read tsconfig.json.");
  return parsed.options;
}

/** Resolves every import of drizzle-orm, including the library's, to the app's version. */
function drizzlePaths(major: DrizzleMajor): ts.MapLike<string[]> {
  const folder = major === "1.0" ? installFixture("test/support/matrix/drizzle-v1") : projectFolder;
  const drizzle = join(folder, "node_modules/drizzle-orm");
  return {
    "drizzle-orm": [join(drizzle, "index.d.ts")],
    "drizzle-orm/*": [join(drizzle, "*/index.d.ts")],
  };
}

function getCompileErrors(program: ts.Program, fixture: string): CompileError[] {
  const file = program.getSourceFile(fixturePath(fixture));
  if (file === undefined) throw new Error(`The compiler did not read ${fixture}.`);
  const annotatedLines = readExpectedErrors(fixture).map(({ annotationLine }) => annotationLine);
  return [...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file)].map(
    (diagnostic) => {
      const { start = 0, length = 0 } = diagnostic;
      const line = file.getLineAndCharacterOfPosition(start).line + 1;
      return {
        code: `TS${diagnostic.code}`,
        message: ts.flattenDiagnosticMessageText(diagnostic.messageText, "\n"),
        span: file.text.slice(start, start + length),
        annotationLine: annotatedLines.findLast((at) => at < line) ?? 0,
      };
    },
  );
}

/**
 * Parses a fixture's expected-error comments:
 *
 *     // TS2345: a part of the message
 *     // TS2345 at `the underlined text`: a part of the message
 */
export function readExpectedErrors(fixture: string): CompileError[] {
  const lines = readFileSync(fixturePath(fixture), "utf8").split("\n");
  return lines.flatMap((line, index) => {
    const [, code, span, message] = /^\/\/ (TS[\d/TS]+)(?: at `(.+?)`)?: (.+)$/.exec(line) ?? [];
    return code === undefined || message === undefined
      ? []
      : [{ code, message, span, annotationLine: index + 1 }];
  });
}
