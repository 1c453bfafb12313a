import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { onTestFinished } from "vitest";

export interface CliProcess {
  /** The studio's URL, or an empty string if the process exited without printing one. */
  readonly url: string;
  /** Stdout and stderr so far. */
  readonly output: () => string;
  /** Sends a signal, SIGINT by default, if the process is running. Returns its exit code. */
  readonly stop: (signal?: NodeJS.Signals) => Promise<unknown>;
  /** Resolves to the exit code once the process and its children have closed their output. */
  readonly exited: Promise<unknown>;
}

/** Runs the CLI that is installed in `folder`, until it prints a URL, starts a worker or exits. */
export async function startCli(
  folder: string,
  args: readonly string[],
  env: NodeJS.ProcessEnv = {},
): Promise<CliProcess> {
  const child = spawn(process.execPath, ["node_modules/drizzle-queue/dist/cli/main.js", ...args], {
    cwd: folder,
    env: { ...process.env, DATABASE_URL: undefined, NODE_ENV: undefined, ...env },
  });
  const closed = once(child, "close");
  // If `dev` is killed, the process of esbuild can outlive it and keep stderr open.
  const killed = Promise.all([once(child, "exit"), once(child.stdout, "close")]);
  const stop = async (signal: NodeJS.Signals = "SIGINT"): Promise<unknown> => {
    child.kill(signal);
    await ([signal, child.signalCode].includes("SIGKILL") ? killed : closed);
    return child.exitCode;
  };
  onTestFinished(async () => void (await stop(args[0] === "dev" ? "SIGTERM" : "SIGKILL")));
  let output = "";
  const printed = new Promise<string>((resolve) => {
    for (const stream of [child.stdout, child.stderr])
      stream.on("data", (chunk) => {
        output += String(chunk);
        const match = /http:\/\/127\.0\.0\.1:\d+\/\w+\//.exec(output);
        if (match !== null) resolve(match[0]);
        else if (args[0] === "worker" && output.includes("Worker started")) resolve("");
      });
  });
  const url = await Promise.race([printed, closed.then(() => "")]);
  return { url, output: () => output, stop, exited: closed.then(([code]) => code) };
}
