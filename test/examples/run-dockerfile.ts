import { execFileSync } from "node:child_process";
import { cpSync, mkdirSync, readdirSync, readFileSync } from "node:fs";
import { basename, join, relative } from "node:path";
import process from "node:process";

/** The files and command of a simulated Docker image. */
export interface Image {
  /** The folder that represents the image's WORKDIR. */
  readonly folder: string;
  readonly command: readonly string[];
}

/**
 * Interprets a Dockerfile in local folders, to check without Docker that it copies every file it
 * needs.
 *
 * @param context The build context. Its `.dockerignore` may list names, with a trailing `*`.
 * @param target An empty folder that receives one subfolder per build stage.
 */
export function runDockerfile(context: string, target: string): Image {
  const isIgnored = readDockerignore(context);
  const stages = new Map<string, string>();
  let folder = "";
  let command: readonly string[] = [];
  const copy = (args: readonly string[]): void => {
    const [from] = args[0]?.startsWith("--from=") ? args : [];
    const stage = from === undefined ? undefined : stages.get(from.slice("--from=".length));
    const paths = args.slice(from === undefined ? 0 : 1);
    const to = paths.at(-1) ?? "";
    for (const path of paths.slice(0, -1).flatMap((each) => expandWildcard(context, each))) {
      const source =
        stage === undefined ? join(context, path) : join(stage, path.slice("/app".length));
      cpSync(source, join(folder, to.endsWith("/") ? join(to, basename(path)) : to), {
        recursive: true,
        verbatimSymlinks: true,
        filter: (file) => stage !== undefined || !isIgnored(relative(context, file)),
      });
    }
  };

  const dockerfile = readFileSync(join(context, "Dockerfile"), "utf8");
  for (const line of dockerfile.replaceAll("\\\n", "").split("\n")) {
    const [instruction, ...args] = line.split(" ");
    const rest = args.join(" ");
    if (instruction === "FROM") {
      folder = join(target, String(stages.size));
      mkdirSync(folder);
      stages.set(args[2] ?? "", folder);
    } else if (instruction === "COPY") copy(args);
    else if (instruction === "RUN")
      execFileSync("sh", ["-c", rest], { cwd: folder, env: npmEnvironment(), stdio: "pipe" });
    else if (instruction === "CMD") command = JSON.parse(rest) as string[];
    else if (!["", "#", "ENV", "WORKDIR", "USER", "EXPOSE"].includes(instruction ?? ""))
      throw new Error(`Dockerfile: this is not known here: ${line}`);
  }
  return { folder, command };
}

/** Expands one `*` in the name of a file at the top of the context. */
function expandWildcard(context: string, pattern: string): readonly string[] {
  const [start = "", end] = pattern.split("*");
  if (end === undefined) return [pattern];
  return readdirSync(context).filter((name) => name.startsWith(start) && name.endsWith(end));
}

function readDockerignore(context: string): (path: string) => boolean {
  const patterns = readFileSync(join(context, ".dockerignore"), "utf8").match(/\S+/g) ?? [];
  return (path) =>
    patterns.some((pattern) =>
      pattern.endsWith("*") ? path.startsWith(pattern.slice(0, -1)) : path === pattern,
    );
}

/** An environment in which npm prefers its cache and runs no install scripts. */
export const npmEnvironment = (): NodeJS.ProcessEnv => ({
  ...process.env,
  npm_config_audit: "false",
  npm_config_fund: "false",
  npm_config_ignore_scripts: "true",
  npm_config_prefer_offline: "true",
});
