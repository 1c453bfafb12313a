import { existsSync } from "node:fs";
import { dirname, join, resolve } from "node:path";

/** Returns a folder, and then each one above it. */
export const foldersUpwards = (folder: string = resolve()): readonly string[] =>
  dirname(folder) === folder ? [folder] : [folder, ...foldersUpwards(dirname(folder))];

/** Returns the nearest folder, from `start` upwards, that has one of these files. */
export const findFolderWith = (names: readonly string[], start?: string): string | undefined =>
  foldersUpwards(start).find((folder) => names.some((name) => existsSync(join(folder, name))));
