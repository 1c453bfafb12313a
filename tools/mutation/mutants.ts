/** Has Stryker generate the mutants, and source in which any one of them can be switched on. */
import { readdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { installFixture } from "../../test/support/matrix/install-fixture.js";

/** The code behind the guarantees. */
const MUTATED =
  /^(db\/drivers\/|db\/transactions\/write-|engine\/(attempt|commit|lease)\/|admin\/requeue\/rule).*\.ts$/;

/** Lines and columns count from 0. */
interface Position {
  readonly line: number;
  readonly column: number;
}

export interface Mutant {
  readonly id: string;
  readonly fileName: string;
  readonly location: { readonly start: Position; readonly end: Position };
  readonly replacement: string;
}

export interface SourceFile {
  readonly name: string;
  readonly content: string;
}

interface Instrumented {
  readonly files: readonly SourceFile[];
  readonly mutants: readonly Mutant[];
}

interface Stryker {
  readonly Instrumenter: new (
    logger: object,
  ) => { instrument(files: readonly SourceFile[], options: object): Promise<Instrumented> };
}

export function listGuaranteeFiles(): readonly string[] {
  return readdirSync("src", { recursive: true, encoding: "utf8" })
    .map((path) => path.replaceAll("\\", "/"))
    .filter((path) => MUTATED.test(path))
    .toSorted()
    .map((path) => `src/${path}`);
}

/** @param paths Relative to the project, such as `src/base/copy-data.ts`. */
export async function instrumentSource(paths: readonly string[]): Promise<Instrumented> {
  const require = createRequire(join(installFixture("tools/mutation"), "package.json"));
  const entry = pathToFileURL(require.resolve("@stryker-mutator/instrumenter"));
  const { Instrumenter } = (await import(entry.href)) as Stryker;
  const files = paths.map((name) => ({ name, content: readFileSync(name, "utf8"), mutate: true }));
  const ignore = (): boolean => false;
  const logger = { debug: ignore, info: ignore, warn: ignore, isDebugEnabled: ignore };
  const options = { plugins: null, excludedMutations: [], ignorers: [] };
  return new Instrumenter(logger).instrument(files, options);
}

/** Returns the mutant's position, the original code and its replacement on one line. */
export function describeMutant({ fileName, location, replacement }: Mutant): string {
  const { start, end } = location;
  const lines = readFileSync(fileName, "utf8").split("\n");
  const original = [...lines.slice(start.line, end.line), lines[end.line]?.slice(0, end.column)]
    .join("\n")
    .slice(start.column);
  const shorten = (code: string): string => code.replaceAll(/\s+/g, " ").slice(0, 100);
  return `${fileName}:${start.line + 1}  ${shorten(original)}  →  ${shorten(replacement)}`;
}
