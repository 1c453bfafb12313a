import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { onTestFinished } from "vitest";

export interface CliProcess {
  /** The studio's URL, or an empty string if the process exited without printing one. */
  readonly url: string;
  /** Stdout and stderr so far. */
  readonly output: () => string;
  /** Sends SIGINT if the process is running, and returns its exit code. */
  readonly stop: () => Promise<unknown>;
}

/** Runs the CLI that is installed in `folder`, until it prints a URL or exits. */
export async function startCli(
  folder: string,
  args: readonly string[],
  env: NodeJS.ProcessEnv = {},
): Promise<CliProcess> {
  const child = spawn(process.execPath, ["node_modules/drizzle-queue/dist/cli/main.js", ...args], {
    cwd: folder,
    env: { ...process.env, DATABASE_URL: undefined, ...env },
  });
  const closed = once(child, "close");
  const stop = async (signal: NodeJS.Signals = "SIGINT"): Promise<unknown> => {
    child.kill(signal);
    return (await closed)[0];
  };
  onTestFinished(async () => void (await stop("SIGKILL")));
  let output = "";
  const printed = new Promise<string>((resolve) => {
    for (const stream of [child.stdout, child.stderr])
      stream.on("data", (chunk) => {
        output += String(chunk);
        const match = /http:\/\/127\.0\.0\.1:\d+\/\w+\//.exec(output);
        if (match !== null) resolve(match[0]);
      });
  });
  return { url: await Promise.race([printed, closed.then(() => "")]), output: () => output, stop };
}
