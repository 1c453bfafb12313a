import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { expect } from "vitest";

/** A running example program. */
export interface Program {
  readonly child: ChildProcess;
  /** The combined stdout and stderr so far. */
  output(): string;
  /** Resolves once the process has exited and all its output has been read. */
  readonly exit: Promise<{ readonly code: number | null; readonly output: string }>;
}

const projectFolder = fileURLToPath(new URL("../..", import.meta.url));

/** Starts a program in examples/. Without `databaseUrl`, it starts its own PostgreSQL server. */
export function startProgram(path: string, databaseUrl: string | undefined): Program {
  const { DATABASE_URL: _, ...env } = process.env;
  return startNode(
    ["--import", "tsx", `examples/${path}`],
    projectFolder,
    databaseUrl === undefined ? env : { ...env, DATABASE_URL: databaseUrl },
  );
}

/** Starts Node in `cwd`. The child is killed when the test process exits. */
export function startNode(args: readonly string[], cwd: string, env: NodeJS.ProcessEnv): Program {
  const child = spawn(process.execPath, args, { cwd, env, stdio: ["ignore", "pipe", "pipe"] });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (text: string) => {
      output += text;
    });
  }
  const exit = once(child, "close").then(([code]) => ({ code: code as number | null, output }));
  const killChild = () => child.kill("SIGKILL");
  process.once("exit", killChild);
  void exit.then(() => process.off("exit", killChild));
  return { child, output: () => output, exit };
}

/** Checks that an example succeeds, and prints `expected` below the lines that name its databases. */
export async function expectExampleOutput(program: Program, expected: string): Promise<void> {
  const { code, output } = await program.exit;
  const databases =
    /^(Database: PostgreSQL [\d.]+ at \S+ \(DATABASE_URL\), database \w+, dropped at the end\n)+/;
  expect(output.replace(databases, ""), output).toBe(expected.trimStart());
  expect(output).toMatch(databases);
  expect(code).toBe(0);
}
