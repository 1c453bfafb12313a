/**
 * Freezes the checked-out commit as the compatibility fixture of the version in package.json, and
 * prints what remains to be written by hand.
 *
 *     npm run release:freeze
 */
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import manifest from "../../package.json" with { type: "json" };
import { COMMANDS, COMMON_OPTIONS } from "../../src/cli/command-list.js";
import { listOptions } from "../../test/compatibility/command-options.js";
import {
  getMigrationsPath,
  PREVIOUS_VERSION,
  VERSIONS,
} from "../../test/compatibility/versions.js";
import { compareAddedTypes } from "./type-comparisons.js";

const { version } = manifest;
const FIXTURES = "test/compatibility/fixtures";
const VERSIONS_FILE = "test/compatibility/versions.ts";
const folder = `${FIXTURES}/${version}`;
const packageName = `drizzle-queue-${version}`;

const read = (path: string): string => readFileSync(path, "utf8");
const writeJson = (path: string, value: unknown): void =>
  writeFileSync(path, `${JSON.stringify(value, null, 2)}\n`);
const run = (command: string, ...args: readonly string[]): void =>
  void execFileSync(command, args, { stdio: "inherit" });

function refuse(reason: string): never {
  process.stderr.write(`Nothing was frozen. ${reason}\n`);
  process.exit(1);
}

/** Adds this release to one of the lists in `VERSIONS_FILE`. */
function appendVersion(list: string): void {
  const entries = new RegExp(`^export const ${list} = \\[[^\\]]*"`, "m");
  const source = read(VERSIONS_FILE);
  if (!entries.test(source)) throw new Error(`${VERSIONS_FILE} has no list named ${list}.`);
  writeFileSync(VERSIONS_FILE, source.replace(entries, `$&, "${version}"`));
}

const readLastTimestamp = (migrations: string): number =>
  JSON.parse(read(`${migrations}/meta/_journal.json`)).entries.at(-1).when;

/** Packs the release, and installs it under its own name without running its build script. */
function freezePackage(): void {
  const spec = `file:${FIXTURES}/${packageName}.tgz`;
  run("npm", "pack", "--loglevel=warn", "--pack-destination", FIXTURES);
  run("npm", "pkg", "set", "--json", `allowScripts[${spec}]=false`);
  const flags = ["--save-dev", "--ignore-scripts", "--omit-lockfile-registry-resolved"];
  run("npm", "install", ...flags, `${packageName}@${spec}`);
}

/**
 * Generates the migration of an app that starts on this release. It gets the timestamp of the last
 * migration in drizzle/, so that Drizzle applies only later ones on top of it. A release without a
 * new migration shares the fixture of the previous one.
 */
function freezeTables(): void {
  const timestamp = readLastTimestamp("drizzle");
  if (timestamp === readLastTimestamp(getMigrationsPath(PREVIOUS_VERSION))) return;
  const out = `${folder}/drizzle`;
  const schema = ["--dialect=postgresql", "--schema=src/schema/index.ts"];
  run("npx", "drizzle-kit", "generate", ...schema, "--name=queue", `--out=${out}`);
  const journal = JSON.parse(read(`${out}/meta/_journal.json`));
  journal.entries[0].when = timestamp;
  writeJson(`${out}/meta/_journal.json`, journal);
  appendVersion("FORMAT_VERSIONS");
}

function describeRemainingWork(previous: string, omittedTypes: readonly string[]): string {
  return `
Froze ${version}. What remains is in test/compatibility, unless a path is given.
Follow the files of ${previous}, and cover only what ${version} added.

1. Write programs/${version}/, which uses every new function, option and event.
2. Write database-${version}.ts, which stores every new kind of row, and a test that reads them.
3. In fixtures/${version}/fits.ts, compare generic types with realistic arguments.
   These have no default arguments and are still missing: ${omittedTypes.join(", ") || "none"}.
4. Add ${version} to each table of versions that \`npm run typecheck\` reports.
5. Tests and tools now run beside ${version}, through PREVIOUS_VERSION. Remove what only processes
   of ${previous} needed, such as exceptions in tools/crash/checker. This lists those that name it:
   git grep -nF ${previous} -- src tools ':!*.json' ':!*.md'
6. Update the upgrade pages, and the others that name the previous release:
   git grep -nF ${previous} -- docs
7. Run these, and commit:
   npx vitest run test/compatibility/
   FROZEN_RELEASE=${version} npx vitest run test/compatibility/programs/${version}/
`;
}

if (VERSIONS.some((frozen) => frozen === version))
  refuse(`${version} is already frozen. Check out the release that you want to freeze.`);
if (execFileSync("git", ["status", "--porcelain"]).length > 0)
  refuse("There are uncommitted changes, and the fixture must equal the release.");

freezePackage();
mkdirSync(folder, { recursive: true });
freezeTables();
writeJson(`${folder}/commands.json`, await listOptions(COMMANDS, COMMON_OPTIONS));
const types = compareAddedTypes(
  `node_modules/${packageName}`,
  `node_modules/drizzle-queue-${PREVIOUS_VERSION}`,
);
writeFileSync(`${folder}/fits.ts`, types.source);
appendVersion("VERSIONS");
run("npx", "biome", "check", "--write", "package.json", VERSIONS_FILE, folder);
process.stdout.write(describeRemainingWork(PREVIOUS_VERSION, types.omitted));
