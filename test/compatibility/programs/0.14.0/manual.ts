/** The manual and the examples of 0.14.0, read from its package, so that no edit changes them. */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Page } from "../../../docs/pages.js";

export const releaseFolder: string = fileURLToPath(
  new URL("../../../../node_modules/drizzle-queue-0.14.0", import.meta.url),
);

export const readReleasedPage = (path: string): Page => ({
  path,
  text: readFileSync(join(releaseFolder, path), "utf8"),
});

/** Lists the files below a folder of the package whose paths match `pattern`. */
export const listReleasedFiles = (folder: string, pattern: RegExp): readonly string[] =>
  readdirSync(join(releaseFolder, folder), { recursive: true, encoding: "utf8" })
    .map((name) => `${folder}/${name.replaceAll("\\", "/")}`)
    .filter((path) => pattern.test(path))
    .sort();

/** The pages that the promise covers. */
export const MANUAL: readonly Page[] = [
  "README.md",
  ...["docs/guide", "docs/reference", "skills", "examples"].flatMap((folder) =>
    listReleasedFiles(folder, /\.md$/),
  ),
].map(readReleasedPage);
