/** Decides what the site contains: the README, and everything that it links to, at any depth. */
import { execFileSync } from "node:child_process";
import { existsSync, readdirSync, statSync } from "node:fs";
import { join, posix } from "node:path";
import { extractLinks, projectFolder, readPage } from "../../test/docs/pages.js";

/** The template from which VitePress makes a page for each source file and folder. */
export const SOURCE_TEMPLATE = "tools/site/source/[file].md";

/** Generated files, which folder listings leave out. */
const UNLISTED = /(^|\/)(package-lock\.json$|drizzle\/meta\/)/;

export const isMarkdown = (path: string): boolean => path.endsWith(".md");

export const isPicture = (path: string): boolean => /\.(png|jpe?g|gif|svg|webp)$/.test(path);

export const isFolder = (path: string): boolean =>
  statSync(join(projectFolder, path)).isDirectory();

export const isRelativeLink = (target: string): boolean => !/^([a-z]+:|[/#])/.test(target);

/** Resolves a relative link to a path from the project root, without its anchor. */
export const linkedPath = (page: string, target: string): string =>
  posix.join(posix.dirname(page), decodeURI(target).replace(/\/?(#.*)?$/, ""));

/**
 * The name of a source file's page. A route cannot contain brackets or end in `.html`, and hosts
 * hide dotfiles.
 */
export const sourcePageName = (path: string): string =>
  path.replaceAll(/[^\w./-]|(?<=^|\/)\./g, "").replace(/\.html$/, "-html");

/** The absolute link to the page that shows a file or folder. */
export function pageLink(path: string): string {
  if (!isMarkdown(path)) return `/source/${sourcePageName(path)}.html`;
  if (path === "README.md") return "/";
  return `/${path}`.replace(/\/index\.md$/, "/").replace(/\.md$/, ".html");
}

/** Lists the files that git tracks in a folder, at any depth. */
export const filesIn = (folder: string): readonly string[] =>
  execFileSync("git", ["ls-files", "-z", "--", folder], { cwd: projectFolder, encoding: "utf8" })
    .split("\0")
    .filter((path) => path !== "" && !UNLISTED.test(path) && !isPicture(path));

/** Lists the files and folders that get a page. Throws if a link's target does not exist. */
export function sitePaths(): readonly string[] {
  const paths = new Set(["README.md"]);
  for (const path of paths) for (const linked of linksFrom(path)) paths.add(linked);
  return [...paths];
}

function linksFrom(path: string): readonly string[] {
  if (isFolder(path)) return filesIn(path);
  if (!isMarkdown(path)) return [];
  const targets = extractLinks(readPage(path))
    .filter(isRelativeLink)
    .map((target) => linkedPath(path, target));
  const missing = targets.filter((target) => !existsSync(join(projectFolder, target)));
  if (missing.length > 0) throw new Error(`${path} links to missing files: ${missing.join(", ")}`);
  return targets.filter((target) => !isPicture(target));
}

/** Glob patterns that match everything except `pages`. VitePress has no option to include files. */
export function everythingExcept(pages: readonly string[], folder = ""): readonly string[] {
  return readdirSync(join(projectFolder, folder), { withFileTypes: true }).flatMap((entry) => {
    const path = posix.join(folder, entry.name);
    if (entry.isFile()) return isMarkdown(path) && !pages.includes(path) ? [path] : [];
    const hasPages = pages.some((page) => page.startsWith(`${path}/`));
    return hasPages ? everythingExcept(pages, path) : [`${path}/**`];
  });
}
