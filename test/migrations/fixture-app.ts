import { execFile, execFileSync } from "node:child_process";
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import ts from "typescript";
import { inject } from "vitest";
import { installFixture, publish } from "../support/matrix/install-fixture.js";

const projectFolder = fileURLToPath(new URL("../..", import.meta.url));
const appFolder = fileURLToPath(new URL("fixtures/app", import.meta.url));

/** The supported Drizzle major versions. */
export const DRIZZLE_MAJORS = ["0.45", "1.0"] as const;

export type DrizzleMajor = (typeof DRIZZLE_MAJORS)[number];

/** The drizzle-kit executable of each major version, relative to `node_modules`. */
export const DRIZZLE_KIT_BIN = { "0.45": "drizzle-kit/bin.cjs", "1.0": "drizzle-kit/bin.js" };

/** What drizzle-kit prints when the schema matches the migrations or the database. */
export const NOTHING_TO_GENERATE = "No schema changes, nothing to migrate";
export const NOTHING_TO_PUSH = "No changes detected";

/** A temporary app with a build of `drizzle-queue` installed. */
export interface FixtureApp {
  readonly folder: string;
  /**
   * Runs drizzle-kit and returns its output. Ignores the exit code, which is 0 for many failures.
   */
  drizzleKit(args: readonly string[], env?: Readonly<Record<string, string>>): Promise<string>;
  /** Runs a TypeScript file of the app and returns its output. */
  run(file: string, env: Readonly<Record<string, string>>): Promise<string>;
  /** Each migration's SQL, in order, keyed by its path within `drizzle/`. */
  migrations(): Map<string, string>;
  remove(): void;
}

export function createFixtureApp(major: DrizzleMajor): FixtureApp {
  const folder = mkdtempSync(join(realpathSync(tmpdir()), "drizzle-queue-app-"));
  cpSync(appFolder, folder, { recursive: true });
  writeFileSync(join(folder, "package.json"), JSON.stringify({ private: true, type: "module" }));
  const dependencies =
    major === "0.45" ? projectFolder : installFixture("test/support/matrix/drizzle-v1");
  linkDependencies(join(dependencies, "node_modules"), join(folder, "node_modules"));
  cpSync(getPackageWithSchemaTypes(), join(folder, "node_modules/drizzle-queue"), {
    recursive: true,
  });
  const tsx = join(projectFolder, "node_modules/tsx/dist/cli.mjs");
  return {
    folder,
    drizzleKit: (args, env) =>
      runNode([`node_modules/${DRIZZLE_KIT_BIN[major]}`, ...args], folder, env),
    run: (file, env) => runNode([tsx, file], folder, env),
    migrations: () => readMigrations(join(folder, "drizzle")),
    remove: () => rmSync(folder, { recursive: true, force: true }),
  };
}

/**
 * Links packages individually, so that adding drizzle-queue does not modify the shared
 * `node_modules`.
 */
function linkDependencies(from: string, to: string): void {
  mkdirSync(to);
  for (const name of readdirSync(from)) {
    if (name !== "drizzle-queue" && !name.startsWith("."))
      symlinkSync(join(from, name), join(to, name), "junction");
  }
}

/** All apps of a test run copy the same build. */
function getPackageWithSchemaTypes(): string {
  const target = join(inject("sharedBuildsFolder"), "package-with-schema-types");
  if (!existsSync(target)) publish(buildPackageWithSchemaTypes(`${target}.${process.pid}`), target);
  return target;
}

/**
 * Builds the package's JavaScript, and the declarations of the schema against this project's
 * Drizzle.
 */
function buildPackageWithSchemaTypes(target: string): string {
  const bundle = ["--import", "tsx", "tools/build/main.ts", target];
  execFileSync(process.execPath, bundle, { cwd: projectFolder });
  const config = ts.getParsedCommandLineOfConfigFile(
    join(projectFolder, "tsconfig.build.json"),
    { outDir: join(target, "dist"), emitDeclarationOnly: true },
    { ...ts.sys, onUnRecoverableConfigFileDiagnostic: fail },
  );
  if (config === undefined) throw new Error("tsconfig.build.json cannot be read.");
  const program = ts.createProgram([join(projectFolder, "src/schema/index.ts")], config.options);
  const { diagnostics } = program.emit();
  [...ts.getPreEmitDiagnostics(program), ...diagnostics].forEach(fail);
  const { name, version, type, exports } = JSON.parse(
    readFileSync(join(projectFolder, "package.json"), "utf8"),
  );
  writeFileSync(join(target, "package.json"), JSON.stringify({ name, version, type, exports }));
  return target;
}

function fail(diagnostic: ts.Diagnostic): never {
  throw new Error(ts.formatDiagnostic(diagnostic, formatHost));
}

const formatHost: ts.FormatDiagnosticsHost = {
  getCanonicalFileName: (name) => name,
  getCurrentDirectory: () => projectFolder,
  getNewLine: () => "\n",
};

/**
 * Compiles files of the app and returns the errors in the app and in `drizzle-queue`.
 *
 * Other packages are ignored: without `skipLibCheck`, Drizzle's declarations have errors because
 * they import drivers that are not installed.
 */
export function typeErrors(
  { folder }: FixtureApp,
  files: readonly string[],
  options: { readonly skipLibCheck: boolean },
): string[] {
  const program = ts.createProgram(
    files.map((file) => join(folder, file)),
    {
      target: ts.ScriptTarget.ES2023,
      module: ts.ModuleKind.NodeNext,
      types: ["node"],
      typeRoots: [join(folder, "node_modules/@types")],
      strict: true,
      exactOptionalPropertyTypes: true,
      noEmit: true,
      ...options,
    },
  );
  return program
    .getSourceFiles()
    .filter(({ fileName }) => fileName.startsWith(folder))
    .flatMap((file) => [
      ...program.getSyntacticDiagnostics(file),
      ...program.getSemanticDiagnostics(file),
    ])
    .concat(program.getOptionsDiagnostics(), program.getGlobalDiagnostics())
    .map((diagnostic) => ts.formatDiagnostic(diagnostic, formatHost));
}

function readMigrations(folder: string): Map<string, string> {
  const paths = readdirSync(folder, { recursive: true, encoding: "utf8" })
    .filter((path) => path.endsWith(".sql"))
    .sort();
  return new Map(paths.map((path) => [path, readFileSync(join(folder, path), "utf8")]));
}

/** Runs Node and returns its output, regardless of the exit code. */
export function runNode(
  args: readonly string[],
  cwd: string,
  env: Readonly<Record<string, string>> = {},
): Promise<string> {
  return new Promise((resolve) => {
    const child = execFile(
      process.execPath,
      args,
      { cwd, env: { ...process.env, NO_COLOR: "1", ...env }, encoding: "utf8" },
      (_failure, stdout, stderr) => resolve(stdout + stderr),
    );
    // Close stdin so that an interactive prompt fails instead of hanging.
    child.stdin?.end();
  });
}
