import { execFileSync } from "node:child_process";
import {
  chmodSync,
  cpSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  statSync,
} from "node:fs";
import { basename, dirname, join, relative } from "node:path";
import process from "node:process";

/** The files and command of a simulated Docker image. */
export interface Image {
  /** The folder that represents the image's WORKDIR. */
  readonly folder: string;
  readonly command: readonly string[];
  /** The options with which `spawn` runs as the image's USER. */
  readonly user?: { readonly uid: number; readonly gid: number };
}

/** Stands for the user `node`. Only root can switch users, so anyone else keeps their own. */
const NODE_USER =
  process.getuid?.() === 0
    ? { uid: 65_534, gid: 65_534 }
    : { uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0 };

/**
 * Interprets a Dockerfile in local folders, to check without Docker that it copies every file it
 * needs, with the right owner. Every stage begins with an empty `/app` as its WORKDIR.
 *
 * @param context The build context. Its `.dockerignore` may list names, with a trailing `*`.
 * @param target An empty folder that receives one subfolder per build stage.
 * @returns A function that selects a stage as `--target` does. The default is the last stage.
 */
export function runDockerfile(context: string, target: string): (name?: string) => Image {
  const stages = new Map<string, Image>();
  const getStage = (name = [...stages.keys()].at(-1) ?? ""): Image => {
    const stage = stages.get(name);
    if (!stage) throw new Error(`Dockerfile: there is no stage named ${name}.`);
    return stage;
  };
  const dockerfile = readFileSync(join(context, "Dockerfile"), "utf8")
    .replaceAll("\\\n", "")
    .replaceAll("node:node", `${NODE_USER.uid}:${NODE_USER.gid}`);
  chmodSync(target, 0o755);
  for (const text of dockerfile.split(/^FROM /m).slice(1)) {
    const [from = "", ...lines] = text.split("\n");
    const image = runStage(lines, { context, folder: join(target, "app"), getStage });
    // Once it has moved, no other image can reach its files through a path from the build.
    const folder = join(target, String(stages.size));
    renameSync(image.folder, folder);
    stages.set(from.split(" ")[2] ?? String(stages.size), { ...image, folder });
  }
  return getStage;
}

interface StageBuild {
  readonly context: string;
  readonly folder: string;
  readonly getStage: (name: string) => Image;
}

function runStage(lines: readonly string[], build: StageBuild): Image {
  const { folder } = build;
  let image: Image = { folder, command: [] };
  mkdirSync(folder);
  for (const line of lines) {
    const [instruction = "", ...args] = line.split(" ");
    const rest = args.join(" ");
    if (instruction === "COPY") copy(args, build);
    else if (instruction === "RUN")
      execFileSync("sh", ["-c", `exec >&2; ${rest}`], {
        cwd: folder,
        env: npmEnvironment(),
        stdio: "pipe",
        ...image.user,
      });
    else if (instruction === "CMD") image = { ...image, command: JSON.parse(rest) as string[] };
    else if (line === "USER node") image = { ...image, user: NODE_USER };
    else if (line !== "WORKDIR /app" && !["", "#", "ARG", "ENV", "EXPOSE"].includes(instruction))
      throw new Error(`Dockerfile: this is not known here: ${line}`);
  }
  return image;
}

function copy(args: readonly string[], { context, folder, getStage }: StageBuild): void {
  const [from, owner] = ["--from=", "--chown="].map((flag) =>
    args.find((arg) => arg.startsWith(flag))?.slice(flag.length),
  );
  const isIgnored = readDockerignore(context);
  const paths = args.filter((arg) => !arg.startsWith("--"));
  const to = paths.pop() ?? "";
  const sources = paths.flatMap((path) =>
    expandWildcard(
      from ? join(getStage(from).folder, relative("/app", path)) : join(context, path),
    ),
  );
  for (const source of sources) {
    const isFolder = statSync(source).isDirectory();
    const target = join(folder, to, !isFolder && to.endsWith("/") ? basename(source) : "");
    // A folder that already exists, such as the WORKDIR, keeps its owner.
    const owned =
      isFolder && existsSync(target)
        ? readdirSync(source).map((name) => join(target, name))
        : [target];
    cpSync(source, target, {
      recursive: true,
      verbatimSymlinks: true,
      filter: (file) => from !== undefined || !isIgnored(relative(context, file)),
    });
    if (owner) execFileSync("chown", ["-hR", owner, ...owned]);
  }
}

/** Expands one `*` in the name of a file. */
function expandWildcard(path: string): readonly string[] {
  const [start = "", end] = basename(path).split("*");
  if (end === undefined) return [path];
  return readdirSync(dirname(path))
    .filter((name) => name.startsWith(start) && name.endsWith(end))
    .map((name) => join(dirname(path), name));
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
  NODE_ENV: undefined,
  NEXT_TELEMETRY_DISABLED: "1",
  npm_config_audit: "false",
  npm_config_fund: "false",
  npm_config_ignore_scripts: "true",
  npm_config_prefer_offline: "true",
});
