import { join } from "node:path";
import { fileURLToPath } from "node:url";
import ts from "typescript";
import { getReleaseFolder, type Version } from "./releases.js";

const OPTIONS: ts.CompilerOptions = {
  target: ts.ScriptTarget.ES2023,
  lib: ["lib.es2023.d.ts", "lib.es2024.string.d.ts"],
  module: ts.ModuleKind.NodeNext,
  types: ["node"],
  strict: true,
  noUncheckedIndexedAccess: true,
  exactOptionalPropertyTypes: true,
  skipLibCheck: true,
  noEmit: true,
};

/** All compilations share a cache of parsed files, mostly Drizzle and zod. */
const host = ts.createCompilerHost(OPTIONS);
const parse = host.getSourceFile.bind(host);
const parsed = new Map<string, ts.SourceFile | undefined>();
host.getSourceFile = (path, ...rest) => {
  if (!parsed.has(path)) parsed.set(path, parse(path, ...rest));
  return parsed.get(path);
};

/** The file that compares the types that a release added with the current types. */
export const getFitsFile = (version: Version): string =>
  fileURLToPath(new URL(`fixtures/${version}/fits.ts`, import.meta.url));

interface Compilation {
  readonly program: ts.Program;
  /** Checks one file, but not those that it imports. */
  readonly errorsIn: (path: string) => readonly string[];
}

/** Compiles files in which `drizzle-queue` means a frozen release. */
export function compileWithRelease(version: Version, files: readonly string[]): Compilation {
  const released = join(getReleaseFolder(version), "dist");
  const paths = {
    "drizzle-queue": [join(released, "index.d.ts")],
    "drizzle-queue/*": [join(released, "*/index.d.ts")],
  };
  const program = ts.createProgram(files, { ...OPTIONS, paths }, host);

  function errorsIn(path: string): readonly string[] {
    const source = program.getSourceFile(path);
    return program.getSemanticDiagnostics(source).map(({ start = 0, messageText }) => {
      const line = (source?.getLineAndCharacterOfPosition(start).line ?? 0) + 1;
      const lines = ts.flattenDiagnosticMessageText(messageText, "\n").split("\n");
      // The last lines name the difference; those before repeat whole types.
      return `${path}:${line}: ${lines.slice(-2).join(" ").replace(/\s+/g, " ")}`;
    });
  }

  return { program, errorsIn };
}
