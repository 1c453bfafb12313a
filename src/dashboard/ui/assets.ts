/**
 * The style sheet, the script and the icons. They are files, because a proxy may add a content
 * security policy such as `default-src 'self'`, which blocks inline code and `data:` URLs.
 */
import type { Paths } from "../request.js";
import { REFRESH_SCRIPT } from "./live-script.js";
import { STYLE } from "./style.js";

type Asset = readonly [type: string, text: string];

const svg = (content: string): Asset => [
  "image/svg+xml",
  `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16" fill="none" stroke-linecap="round" stroke-linejoin="round">${content}</svg>`,
];

/** The style sheet uses an icon as a mask, so that it takes the colour of its row. */
const icon = (path: string): Asset => svg(`<path d="${path}" stroke="black" stroke-width="1.7"/>`);

const CIRCLE_PATH = "M8 1.5a6.5 6.5 0 1 0 .01 0";

/** The names have no extension, since many proxies serve `.css` and `.js` from their own disk. */
const ASSETS: Readonly<Record<string, Asset>> = {
  style: ["text/css", STYLE],
  script: ["text/javascript", REFRESH_SCRIPT],
  logo: svg('<path d="M2 3h12M2 8h7M2 13h2" stroke="#3f6fd8" stroke-width="4"/>'),
  done: icon("M3.5 8.5l3 3 6-7"),
  failed: icon(`${CIRCLE_PATH}M6 6l4 4m0-4l-4 4`),
  caught: icon("M8 2l6.5 11.5h-13zM8 6.5v3m0 2v.01"),
  running: icon("M8 2a6 6 0 1 0 6 6"),
  waiting: icon(`${CIRCLE_PATH}M8 4.5V8l2.5 1.5`),
  over: icon(`${CIRCLE_PATH}M5.5 8h5`),
  fold: icon("M8 3v.01M8 8v.01M8 13v.01"),
};

/** A checksum of the files. It is part of their URLs, so browsers may keep them for good. */
const VERSION = new TextEncoder()
  .encode(JSON.stringify(ASSETS))
  .reduce((sum, byte) => (sum * 31 + byte) >>> 0, 0)
  .toString(36);

export const assetUrl = (paths: Paths, name: "style" | "script" | "logo"): string =>
  `${paths.to({ page: "overview" })}ui-${VERSION}/${name}`;

/** Responds with the requested file. Returns undefined if the request is for a page. */
export function serveAsset({ url }: Request): Response | undefined {
  const [, version, name = ""] = /\/ui-(\w+)\/(\w+)$/.exec(new URL(url).pathname) ?? [];
  const asset = Object.hasOwn(ASSETS, name) ? ASSETS[name] : undefined;
  if (asset === undefined) return undefined;
  const [type, text] = asset;
  const headers = {
    "content-type": `${type}; charset=utf-8`,
    // During a deploy, the page may have come from another release.
    "cache-control": version === VERSION ? "private, max-age=31536000, immutable" : "no-store",
    "x-content-type-options": "nosniff",
  };
  return new Response(text, { headers });
}
