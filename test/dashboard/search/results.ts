/** Reads a search as a browser shows it, once the script has added the mentions. */
import { type Browser, type PageResponse, resolveLink } from "../fixture.js";

/** Follows redirects, which must stay on the dashboard. */
export async function open(browser: Browser, path: string): Promise<PageResponse> {
  const page = await browser.get(path);
  const location = page.headers.get("location");
  if (location === null) return page;
  if (!/^[.?]/.test(location)) throw new Error(`Redirected to ${location}`);
  return open(browser, resolveLink(path, location));
}

export const toText = (markup: string): string =>
  markup
    .replaceAll(/<[^>]*>/g, "")
    .replaceAll(
      /&(\w+|#39);/g,
      (_, name: string) => ({ quot: '"', lt: "<", gt: ">", amp: "&" })[name] ?? "'",
    )
    .replaceAll(/\s+/g, " ");

export const readIds = ({ body }: PageResponse): number[] =>
  (body.match(/(?<=<tr id="(?:job|mention)-)\d+/g) ?? []).map(Number);

export const readChips = ({ body }: PageResponse): string[] =>
  (body.match(/<a class="chip".*?<\/a>/gs) ?? []).map(toText);

export const searchPath = (text: string): string => `/search?q=${encodeURIComponent(text)}`;

/** The exact matches, and then the mentions of every page. */
export async function search(browser: Browser, text: string): Promise<number[]> {
  const ids = new Set<number>();
  for (let path: string | undefined = searchPath(text); path !== undefined; ) {
    const page = await open(browser, path);
    if (page.status !== 200) throw new Error(`${text}: ${page.text}`);
    for (const id of readIds(page)) ids.add(id);
    const href = /rel="next" href="([^"]*mentions=\w+)"/.exec(page.body)?.[1];
    path = href && resolveLink(path, href);
  }
  return [...ids];
}
