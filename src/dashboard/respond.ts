import { refusalText } from "../admin/report/texts.js";
import { eventError } from "../base/read-error.js";
import { isQueueError } from "../errors.js";
import { html, type Markup, textOf } from "./html.js";
import { REFRESH_SCRIPT } from "./layout.js";
import type { Page } from "./request.js";
import { STYLE } from "./style.js";

let headers: Promise<Readonly<Record<string, string>>> | undefined;

/**
 * Sends a page. No other site can frame it, nothing stores it, and only our own script runs in it.
 */
export async function respond(status: number, page: Markup): Promise<Response> {
  headers ??= pageHeaders();
  return new Response(textOf(page), { status, headers: await headers });
}

async function pageHeaders(): Promise<Readonly<Record<string, string>>> {
  // Without "form-action", which browsers also apply to redirects. If a button is clicked after the
  // session has ended, the browser is redirected to the sign-in page, which may be on another
  // origin.
  const policy = [
    "default-src 'none'",
    `style-src ${await hashOf(STYLE)}`,
    `script-src ${await hashOf(REFRESH_SCRIPT)}`,
    "connect-src 'self'",
    "img-src data:",
    "base-uri 'none'",
    "frame-ancestors 'none'",
  ];
  return {
    "content-type": "text/html; charset=utf-8",
    "content-security-policy": policy.join("; "),
    "cache-control": "no-store",
    // With "no-referrer", browsers send "null" as the origin of a form.
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
  };
}

async function hashOf(text: string): Promise<string> {
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
  return `'sha256-${btoa(String.fromCharCode(...new Uint8Array(digest)))}'`;
}

/** A page with only a message. */
export const messagePage = (status: number, title: string, text: string): Page => ({
  status,
  title,
  content: html`<h1>${title}</h1><p>${text}</p>`,
});

/** What error codes of the database and the network mean to an operator. */
const MEANINGS: readonly (readonly [RegExp, string])[] = [
  [/^(42501|28\w{3})$/, "The database refuses the role that this app connects with."],
  [/^57014$/, "The database was told to give up a statement that took too long."],
  [/^53\w{3}$/, "The database has no connection or memory left."],
  [/^(08\w{3}|57P\w{2}|E[A-Z]+|CONNECT\w+)$/, "The database could not be reached."],
];

/**
 * The page for an error. For errors of the database it shows only the code: their messages may name
 * hosts, roles and values. Errors of this library contain none.
 */
export function errorPage(error: unknown): Page {
  if (isQueueError(error, "INVALID_OPTION"))
    return messagePage(400, "This was not understood", refusalText(error));
  if (isQueueError(error)) return messagePage(503, "The queue is not there", error.message);
  const { code } = eventError(error);
  const meaning = MEANINGS.find(([codes]) => code !== undefined && codes.test(code))?.[1];
  return messagePage(
    503,
    "No answer from the database",
    `${meaning ?? "The database could not answer."} Nothing is known to have changed. ${code === undefined ? "" : `Its code is ${code}.`}`,
  );
}
