import { existsSync, statSync } from "node:fs";
import { dirname, join, normalize } from "node:path";
import { extractLinks, type Page, projectFolder, readPage, stripCodeBlocks } from "./pages.js";

/** Lists a page's links to missing files or headings, formatted as `page: target`. */
export const brokenLinks = (page: Page): readonly string[] =>
  extractLinks(page)
    .filter((target) => !resolves(page, target))
    .map((target) => `${page.path}: ${target}`);

export const isExternalLink = (target: string): boolean => target.startsWith("https://");

/** Resolves a link on `page` to a path relative to the project. */
export const resolveLinkPath = (page: Page, file: string): string =>
  file === "" ? page.path : normalize(join(dirname(page.path), file)).replaceAll("\\", "/");

function resolves(page: Page, target: string): boolean {
  if (isExternalLink(target)) return true;
  const [file = "", anchor] = target.split("#");
  const path = resolveLinkPath(page, file);
  if (path.startsWith("..") || !existsSync(join(projectFolder, path))) return false;
  if (anchor === undefined) return true;
  if (!path.endsWith(".md") || !statSync(join(projectFolder, path)).isFile()) return false;
  const linked = readPage(path);
  return headingAnchors(linked).includes(anchor);
}

/** Duplicate headings get a numeric suffix, as on GitHub. */
function headingAnchors(page: Page): readonly string[] {
  const anchors = [...stripCodeBlocks(page).matchAll(/^#+ (.+)$/gm)].map(([, heading]) =>
    (heading ?? "")
      .toLowerCase()
      .replaceAll(/[^\p{L}\p{N}\s_-]/gu, "")
      .trim()
      .replaceAll(/\s/g, "-"),
  );
  return anchors.map((anchor, index) => {
    const earlier = anchors.slice(0, index).filter((other) => other === anchor).length;
    return earlier === 0 ? anchor : `${anchor}-${earlier}`;
  });
}
