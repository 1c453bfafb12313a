import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { SiteConfig } from "vitepress";

const ORIGIN = "https://site.invalid";

/**
 * Throws if a built page refers to a missing file or heading. VitePress's own check skips anchors,
 * pictures and the sidebar.
 */
export function checkLinks({ outDir, site: { base } }: SiteConfig): void {
  const pages = new Map(
    readdirSync(outDir, { recursive: true, encoding: "utf8" })
      .filter((path) => path.endsWith(".html"))
      .map((path) => [path.replaceAll("\\", "/"), readFileSync(join(outDir, path), "utf8")]),
  );

  function resolves({ origin, pathname, hash }: URL): boolean {
    if (origin !== ORIGIN) return true;
    const path = decodeURI(pathname).replace(/\/$/, "/index.html").slice(base.length);
    if (hash === "") return existsSync(join(outDir, path));
    return pages.get(path)?.includes(` id="${decodeURIComponent(hash.slice(1))}"`) ?? false;
  }

  const dead = [...pages].flatMap(([path, html]) =>
    [...html.matchAll(/<(?:a|img)\b[^>]*? (?:href|src)="([^"]+)"/g)]
      .map(([, target = ""]) => target)
      .filter((target) => !resolves(new URL(target, ORIGIN + base + path)))
      .map((target) => `${path}: ${target}`),
  );
  if (dead.length > 0) throw new Error(`Dead links:\n${dead.join("\n")}`);
}
