/** Writes the built folder, and replaces an earlier one only when the new one is whole. */
import {
  copyFileSync,
  existsSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { basename, dirname, join, relative } from "node:path";
import { tryOrUndefined } from "../../base/safe-read.js";
import { readTextFile } from "../project/text-files.js";
import { UsageError } from "../usage-error.js";
import { isInstalled } from "./paths.js";

/** Lists the files that a build wrote. */
const MARKER = ".drizzle-queue-build";

/** All paths are those of the originals, under `root`. */
export interface FolderContents {
  readonly root: string;
  readonly folders: readonly string[];
  readonly copies: readonly string[];
  readonly generated: readonly { readonly path: string; readonly text: string }[];
}

const listFiles = (path: string): readonly string[] =>
  lstatSync(path).isDirectory()
    ? readdirSync(path).flatMap((name) => listFiles(join(path, name)))
    : [path];

/** @throws {UsageError} If replacing `out` would delete a file that no build wrote. */
export function assertReplaceable(out: string): void {
  if (!existsSync(out)) return;
  const list = tryOrUndefined(() => readFileSync(join(out, MARKER), "utf8")) ?? MARKER;
  const written = new Set(list.split("\n"));
  const other = listFiles(out).find(
    (path) => !written.has(relative(out, path)) && basename(path) !== ".DS_Store",
  );
  if (other !== undefined)
    throw new UsageError(
      `Replacing ${out} would delete ${relative(".", other)}, which build did not write. Pass another --out, or move that file.`,
    );
}

/** Returns the folder's size in bytes. */
export function writeFolder(out: string, contents: FolderContents): number {
  mkdirSync(dirname(out), { recursive: true });
  const staging = mkdtempSync(join(dirname(out), `${MARKER}-`));
  const [next, last] = [join(staging, "next"), join(staging, "last")];
  try {
    fill(next, contents);
    const files = listFiles(next);
    const bytes = files.reduce((sum, path) => sum + lstatSync(path).size, 0);
    writeFileSync(
      join(next, MARKER),
      [MARKER, ...files.map((path) => relative(next, path))].join("\n"),
    );
    assertReplaceable(out);
    if (existsSync(out)) renameSync(out, last);
    renameSync(next, out);
    return bytes;
  } finally {
    if (existsSync(last) && !existsSync(out)) renameSync(last, out);
    rmSync(staging, { recursive: true, force: true });
  }
}

function fill(target: string, { root, folders, copies, generated }: FolderContents): void {
  const place = (path: string): string => {
    const placed = join(target, relative(root, path));
    mkdirSync(dirname(placed), { recursive: true });
    return placed;
  };
  for (const path of folders) mkdirSync(place(path), { recursive: true });
  for (const path of copies) {
    if (lstatSync(path).isSymbolicLink())
      symlinkSync(relative(dirname(path), realpathSync(path)) || ".", place(path));
    else if (isAppManifest(path)) writeFileSync(place(path), reduceManifest(path));
    else copyFileSync(path, place(path));
  }
  // A file of the app with the same name must not be lost silently.
  for (const { path, text } of generated) writeFileSync(place(path), text, { flag: "wx" });
}

export const isAppManifest = (path: string): boolean =>
  basename(path) === "package.json" && !isInstalled(path);

/** Scripts and the URLs of dependencies may hold passwords. */
function reduceManifest(path: string): string {
  const { name, version, type, main, exports, imports } = JSON.parse(readTextFile(path));
  return JSON.stringify({ name, version, type, main, exports, imports });
}
