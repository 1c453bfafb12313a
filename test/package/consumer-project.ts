import { spawnSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, realpathSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { installFixture, npmInstall } from "../support/matrix/install-fixture.js";

const projectFolder = fileURLToPath(new URL("../..", import.meta.url));
const consumerFolder = fileURLToPath(new URL("consumer", import.meta.url));

/** Supported TypeScript versions, newest last. */
export const COMPILERS = ["5.9", "6.0", "7.0"] as const;

/** Compiler options for the legacy resolution, which ignores `exports` in package.json. */
export const NODE_10 = ["--module", "esnext", "--moduleResolution", "node", "--esModuleInterop"];

export interface ProcessResult {
  readonly code: number | null;
  readonly output: string;
}

/** A temporary app that has installed the package's tarball. */
export interface ConsumerProject {
  readonly folder: string;
  compile(compiler: (typeof COMPILERS)[number], ...options: string[]): ProcessResult;
  node(args: readonly string[], env?: Readonly<Record<string, string>>): ProcessResult;
  remove(): void;
}

/** Packing removes and rebuilds dist/, so the test files of one run must take turns. */
function withPackLock<T>(pack: () => T): T {
  const lock = join(tmpdir(), `drizzle-queue-pack-${process.ppid}`);
  // This returns the path only to the process that has created the folder.
  while (mkdirSync(lock, { recursive: true }) === undefined)
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200);
  try {
    return pack();
  } finally {
    rmSync(lock, { recursive: true });
  }
}

/** Builds and packs the package as it would be published. */
export function packTarball(): string {
  const folder = mkdtempSync(join(realpathSync(tmpdir()), "drizzle-queue-package-"));
  const packed = withPackLock(() =>
    run("npm", ["pack", "--json", "--silent", "--pack-destination", folder], projectFolder),
  );
  const start = packed.output.indexOf("[");
  if (packed.code !== 0 || start < 0) throw new Error(`npm pack failed:\n${packed.output}`);
  const [tarball] = JSON.parse(packed.output.slice(start)) as { filename: string }[];
  if (tarball === undefined) throw new Error(`npm pack made no tarball:\n${packed.output}`);
  return join(folder, tarball.filename);
}

/**
 * Installs the tarball in an app.
 *
 * @param app The folder under test/package whose package.json selects the Drizzle version.
 */
export function createConsumer(app: string, tarball: string): ConsumerProject {
  const folder = mkdtempSync(join(realpathSync(tmpdir()), `drizzle-queue-${app}-`));
  cpSync(installFixture(`test/package/${app}`), folder, { recursive: true });
  cpSync(consumerFolder, folder, { recursive: true });
  npmInstall(folder, tarball);
  return openConsumer(folder);
}

/** Runs the compilers and Node in an app's folder. */
export function openConsumer(folder: string): ConsumerProject {
  const compilers = installFixture("test/package/compilers");
  return {
    folder,
    compile: (compiler, ...options) => {
      const tsc = join(compilers, "node_modules", `typescript-${compiler}`, "bin/tsc");
      return run(process.execPath, [tsc, "-p", "tsconfig.json", ...options], folder);
    },
    node: (args, env) => run(process.execPath, args, folder, env),
    remove: () => rmSync(folder, { recursive: true, force: true }),
  };
}

function run(
  command: string,
  args: readonly string[],
  cwd: string,
  env: Readonly<Record<string, string>> = {},
): ProcessResult {
  const result = spawnSync(command, args, {
    cwd,
    // The test's own timeout cannot interrupt a synchronous call.
    timeout: 300_000,
    encoding: "utf8",
    env: { ...process.env, ...env },
    shell: process.platform === "win32",
  });
  return { code: result.status, output: `${result.stdout}${result.stderr}` };
}
