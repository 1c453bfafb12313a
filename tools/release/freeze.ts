/**
 * Makes the checked-out commit the packed release, in place of the previous one, and has it write
 * its dump. Then prints what remains to be done by hand.
 *
 *     npm run release:freeze
 */
import { execFileSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import process from "node:process";
import manifest from "../../package.json" with { type: "json" };
import {
  getMigrationsPath,
  PREVIOUS_VERSION,
  VERSIONS,
} from "../../test/compatibility/versions.js";

const { version } = manifest;
const FIXTURES = "test/compatibility/fixtures";
const VERSIONS_FILE = "test/compatibility/versions.ts";
const folder = `${FIXTURES}/${version}`;
const toName = (release: string): string => `drizzle-queue-${release}`;
const toTarball = (release: string): string => `${FIXTURES}/${toName(release)}.tgz`;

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
function replacePackage(): void {
  const spec = `file:${toTarball(version)}`;
  run("npm", "pack", "--loglevel=warn", "--pack-destination", FIXTURES);
  run("npm", "pkg", "delete", `devDependencies[${toName(PREVIOUS_VERSION)}]`);
  run("npm", "pkg", "delete", `allowScripts[file:${toTarball(PREVIOUS_VERSION)}]`);
  run("npm", "pkg", "set", "--json", `allowScripts[${spec}]=false`);
  const flags = ["--save-dev", "--ignore-scripts", "--omit-lockfile-registry-resolved"];
  run("npm", "install", ...flags, `${toName(version)}@${spec}`);
  rmSync(toTarball(PREVIOUS_VERSION));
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

const REMAINING_WORK = `
Froze ${version}, which tests and tools now get as PREVIOUS_VERSION. What remains:

1. Rename test/compatibility/programs/${PREVIOUS_VERSION}/ to ${version}/. Change the version in its
   files, and empty its list of intended breaks.
2. Remove what only processes of ${PREVIOUS_VERSION} needed. This lists the code that names it:
   git grep -nF ${PREVIOUS_VERSION} -- src test tools ':!*.json' ':!*.md' ':!${FIXTURES}'
3. Update the upgrade pages, and the others that name the previous release:
   git grep -nF ${PREVIOUS_VERSION} -- docs
4. Run these, and commit:
   npx vitest run test/compatibility/
   FROZEN_RELEASE=${version} npx vitest run test/compatibility/programs/
`;

if (VERSIONS.some((frozen) => frozen === version))
  refuse(`${version} is already frozen. Check out the release that you want to freeze.`);
if (execFileSync("git", ["status", "--porcelain"]).length > 0)
  refuse("There are uncommitted changes, and the fixture must equal the release.");

replacePackage();
freezeTables();
appendVersion("VERSIONS");
// In a process of its own, which reads the new list of versions.
run("npx", "tsx", "tools/release/write-dump.ts");
run("npx", "biome", "check", "--write", "package.json", VERSIONS_FILE, folder);
process.stdout.write(REMAINING_WORK);
