/** Chooses the PostgreSQL that tests and crash tests run. */
import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { isReachableByOthers, unprivilegedUser } from "../../examples/support/postgres-binaries.js";
import { installFromCondaForge } from "./matrix/conda-forge.js";
import { cacheFolder, installFixture } from "./matrix/install-fixture.js";

/** The PostgreSQL major versions that the project is tested on. */
export const POSTGRES_MAJORS: readonly string[] = ["14", "16", "18", "19"];

/** The PostgreSQL version in devDependencies. Other versions are installed on demand. */
const INSTALLED_MAJOR = "18";

const projectFolder = fileURLToPath(new URL("../..", import.meta.url));

/** A `bin` folder, or a folder whose `node_modules` has npm's build. */
type Location = { readonly programs: string } | { readonly installedIn: string };

/** Returns the `bin` folder of a major version, if this distributor has it. */
type Distributor = (major: string) => string | undefined;

/**
 * Takes TEST_POSTGRES_BIN, then a distributor's build of PG_MAJOR, then npm's. Without either
 * variable it installs nothing, so that `npm test` needs only Node.
 */
export function locatePostgres(
  env: NodeJS.ProcessEnv = process.env,
  distributors: readonly Distributor[] = [fromCondaForge, fromDebian],
): Location {
  const { TEST_POSTGRES_BIN: programs, PG_MAJOR: major } = env;
  if (programs) return { programs };
  if (major === undefined) return { installedIn: projectFolder };
  if (!POSTGRES_MAJORS.includes(major))
    throw new Error(`PG_MAJOR is ${major}; it may be ${POSTGRES_MAJORS.join(", ")}.`);
  // Child processes inherit the result, so that they do not all try to install at once.
  const found = (env[`FOUND_POSTGRES_${major}`] ??= findFirst(distributors, major));
  if (found !== "npm") return { programs: found };
  if (major === INSTALLED_MAJOR) return { installedIn: projectFolder };
  return { installedIn: installFixture(`test/support/matrix/postgres-${major}`) };
}

function findFirst(distributors: readonly Distributor[], major: string): string {
  for (const find of distributors) {
    const folder = find(major);
    if (folder !== undefined) return folder;
  }
  return "npm";
}

function fromCondaForge(major: string): string | undefined {
  // Under root, the server runs as another user, who may be unable to read the project folder.
  const canRunInPlace = unprivilegedUser().uid === undefined || isReachableByOthers(projectFolder);
  const folder = canRunInPlace ? cacheFolder : "/var/cache/drizzle-queue";
  return installFromCondaForge(`postgresql=${major}`, folder);
}

/** Only CI installs system packages. */
function fromDebian(major: string): string | undefined {
  const folder = `/usr/lib/postgresql/${major}/bin`;
  const isInstalled = (): boolean => existsSync(`${folder}/postgres`);
  if (!isInstalled() && process.env["CI"] && existsSync("/etc/debian_version")) {
    const script = `source .ci/programs.sh && apt_get update && apt_get install postgresql-${major}`;
    spawnSync("bash", ["-c", script], { cwd: projectFolder, stdio: "ignore" });
  }
  return isInstalled() ? folder : undefined;
}

/** @throws If PG_MAJOR names another version, whose tests would otherwise pass without running on it. */
export function assertMajor(version: string, env: NodeJS.ProcessEnv = process.env): void {
  const { PG_MAJOR: major } = env;
  if (major === undefined || Number.parseInt(version, 10) === Number(major)) return;
  throw new Error(
    `PG_MAJOR is ${major}, but the server is PostgreSQL ${version}. Unset TEST_POSTGRES_BIN and TEST_DATABASE_URL, or point them at that version.`,
  );
}
