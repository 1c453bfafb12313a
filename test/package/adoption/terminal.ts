import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { delimiter, dirname, join } from "node:path";
import process from "node:process";
import { expect, onTestFinished } from "vitest";
import { installFixture } from "../../support/matrix/install-fixture.js";
import { waitUntil } from "../../support/wait-until.js";

/** File contents by relative path. An object is written as JSON. */
export type Files = Readonly<Record<string, string | object>>;

export interface RunningCommand {
  /** Stdout and stderr so far. */
  readonly output: () => string;
  /** Resolves with the exit code, or with the name of the signal that killed the command. */
  readonly exited: Promise<unknown>;
  /** Waits until `text` has been printed `times` times. Throws if the command exits first. */
  readonly printed: (text: string, times?: number) => Promise<void>;
  /** Signals the command alone, as a supervisor does. */
  readonly terminate: () => Promise<unknown>;
  /** Signals the command and its children, as Ctrl-C does. */
  readonly interrupt: () => Promise<unknown>;
}

/** A user's terminal and editor, in one folder. Command lines are split at spaces. */
export interface Terminal {
  readonly folder: string;
  readonly cd: (path: string) => Terminal;
  readonly write: (files: Files) => void;
  /** Replaces text in a file, and fails if the file does not contain it. */
  readonly edit: (path: string, from: string, to: string) => void;
  readonly start: (commandLine: string) => RunningCommand;
  /** Runs a command, expects it to succeed, and returns its output. */
  readonly run: (commandLine: string) => Promise<string>;
}

export function openTerminal(folder: string): Terminal {
  const write = (files: Files): void => {
    for (const [name, contents] of Object.entries(files)) {
      const path = join(folder, name);
      mkdirSync(dirname(path), { recursive: true });
      const text = typeof contents === "string" ? contents : JSON.stringify(contents, null, 2);
      writeFileSync(path, `${text.trimEnd()}\n`);
    }
  };
  return {
    folder,
    write,
    cd: (path) => openTerminal(join(folder, path)),
    edit(path, from, to) {
      const text = readFileSync(join(folder, path), "utf8");
      expect(text).toContain(from);
      write({ [path]: text.replace(from, () => to) });
    },
    start: (commandLine) => startCommand(folder, commandLine),
    async run(commandLine) {
      const { exited, output } = startCommand(folder, commandLine);
      expect(await exited, `${commandLine}\n${output()}`).toBe(0);
      return output();
    },
  };
}

function startCommand(cwd: string, commandLine: string): RunningCommand {
  const [program = "", ...args] = commandLine.split(" ");
  const child = spawn(program, args, {
    cwd,
    env: createUserEnvironment(),
    stdio: ["ignore", "pipe", "pipe"],
    // In its own process group, so that a signal can reach the children of npx, pnpm and bunx.
    detached: true,
  });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
  let hasExited = false;
  const exited = once(child, "close").then(([code, signal]: unknown[]) => {
    hasExited = true;
    return code ?? signal;
  });
  const signalGroup = (signal: NodeJS.Signals): Promise<unknown> => {
    if (!hasExited && child.pid !== undefined) process.kill(-child.pid, signal);
    return exited;
  };
  onTestFinished(async () => void (await signalGroup("SIGKILL")));
  return {
    output: () => output,
    exited,
    async printed(text, times = 1) {
      const isPrinted = () => output.split(text).length > times;
      // After a timeout, the assertion reports it along with the output.
      await waitUntil(text, () => hasExited || isPrinted()).catch(() => undefined);
      expect(isPrinted(), `${commandLine} prints "${text}" ${times}×:\n${output}`).toBe(true);
    },
    terminate() {
      child.kill("SIGTERM");
      return exited;
    },
    interrupt: () => signalGroup("SIGINT"),
  };
}

/** What vitest and npm set for this project. With NODE_ENV=test, `.env.local` would be ignored. */
const TEST_RUN_VARIABLE_PATTERN =
  /^(NODE_ENV$|NODE_PATH$|DATABASE_URL$|VITEST|TEST$|INIT_CWD$|FORCE_COLOR$|npm_(?!config_(registry|cache)$))/;

function createUserEnvironment(): NodeJS.ProcessEnv {
  const inherited = Object.entries(process.env).filter(
    ([name]) => !TEST_RUN_VARIABLE_PATTERN.test(name),
  );
  // The app must not find this project's tsc, tsx or drizzle-kit.
  const path = (process.env["PATH"] ?? "")
    .split(delimiter)
    .filter((folder) => !folder.endsWith("node_modules/.bin"));
  return {
    ...Object.fromEntries(inherited),
    PATH: [installTools(), ...path].join(delimiter),
    NO_COLOR: "1",
    DO_NOT_TRACK: "1",
    NEXT_TELEMETRY_DISABLED: "1",
    npm_config_audit: "false",
    npm_config_fund: "false",
    npm_config_update_notifier: "false",
    npm_config_prefer_offline: "true",
    // npx must fail, not download a command that the app lacks.
    npm_config_yes: "false",
  };
}

/** Returns a folder with the commands `create-t3-app`, `pnpm`, `bun` and `bunx`. */
export function installTools(): string {
  const bin = join(installFixture("test/package/adoption/tools"), "node_modules/.bin");
  for (const name of ["bun", "bunx"])
    if (!existsSync(join(bin, name)))
      symlinkSync("../@oven/bun-linux-x64-baseline/bin/bun", join(bin, name));
  return bin;
}
