import { dirname, resolve } from "node:path";

/** Returns a folder, and then each one above it. */
export const foldersUpwards = (folder: string = resolve()): readonly string[] =>
  dirname(folder) === folder ? [folder] : [folder, ...foldersUpwards(dirname(folder))];
