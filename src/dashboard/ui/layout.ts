/** The layout shared by all pages: navigation, the last action's result, and the refresh script. */

import { ALL_RESULT_MESSAGES } from "../../operator/text/result-messages.js";
import { forceRequeueForm } from "../actions/requeue-forms.js";
import { searchSuggestions } from "../jobs/filter-form.js";
import type { AppLabels, Page, PageRequest, Paths } from "../request.js";
import { assetUrl } from "./assets.js";
import { html, type Markup, rawHtml } from "./html.js";
import { STYLE } from "./style.js";
import { capitalize, formatCount } from "./widgets.js";

interface LayoutContext extends Pick<PageRequest, "defined"> {
  readonly paths: Paths;
  readonly app: AppLabels;
  readonly mayAct: boolean;
  readonly hasDefinitions: boolean;
  /** Whether the page answers a form. A refresh would replace that answer with another page. */
  readonly isPosted: boolean;
  /** The navigation link to highlight as the current page. */
  readonly currentLink: string | undefined;
  /** What the last submitted form did, such as "requeued-3". Read from the redirect's URL. */
  readonly encodedResults: string | null;
}

/** Wraps a page in the layout. Omit `navigation` for unauthorized visitors, who get no files. */
export function layout(
  { title, content, sidebar, hasSearchField }: Page,
  nonce: string,
  navigation?: LayoutContext,
): Markup {
  return html`<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark">
<meta name="robots" content="noindex">
<title>${[title, navigation?.app.name, navigation?.app.environment].filter(Boolean).join(" · ")}</title>
${assetTags(nonce, navigation)}
</head>
<body${navigation?.isPosted && html` data-live="0"`}>
${navigation && header(navigation, !hasSearchField)}
<div${sidebar && html` class="with-states"`}>${sidebar}
<main id="main">
${navigation && renderActionResult(navigation)}${navigation?.mayAct && forceRequeueForm(navigation.paths, navigation.encodedResults)}
${content}
</main>
</div>
</body>
</html>
`;
}

function assetTags(nonce: string, navigation: LayoutContext | undefined): Markup {
  if (navigation === undefined) return html`<style nonce="${nonce}">${rawHtml(STYLE)}</style>`;
  const { paths } = navigation;
  return html`<link rel="icon" href="${assetUrl(paths, "logo")}">
<link rel="stylesheet" href="${assetUrl(paths, "style")}" nonce="${nonce}">
<script src="${assetUrl(paths, "script")}" nonce="${nonce}" defer blocking="render"></script>`;
}

function header(
  { paths, currentLink, hasDefinitions, defined, app: { name, environment } }: LayoutContext,
  hasSearch: boolean,
): Markup {
  const links: readonly (readonly [string, string])[] = [
    ["Overview", paths.to({ page: "overview" })],
    ["Jobs", paths.to({ page: "recent" })],
    ["Queues", paths.to({ page: "all-queues" })],
    ["Activity", paths.to({ page: "activity" })],
    ["Workers", paths.to({ page: "workers" })],
    ["Limits", paths.to({ page: "limits" })],
    ["Schedules", paths.to({ page: "schedules" })],
    ...(hasDefinitions ? [["Definitions", paths.to({ page: "definitions" })] as const] : []),
  ];
  const search = html`<form class="search" role="search" action="${paths.to({ page: "search" })}">
<input type="search" name="q" list="suggestions" aria-label="Search all jobs" \
placeholder="An id, a key, any words, or tenant:acme" required autocomplete="off">
<button class="unseen" tabindex="-1">Search</button></form>`;
  return html`<a class="skip" href="#main">Skip to content</a>
<header>
<p class="app"><img src="${assetUrl(paths, "logo")}" alt="" width="16" height="16">
${name && html`<b>${name}</b>`} ${environment && html`<span class="badge">${environment}</span>`}</p>
<nav aria-label="Pages">${links.map(
    ([text, href]) =>
      html`<a href="${href}"${href === currentLink && html` aria-current="page"`}>${text}</a>`,
  )}</nav>
${hasSearch && search}${searchSuggestions(defined)}
<select id="zone" aria-label="Time zone" autocomplete="off" hidden><option>UTC</option></select>
<label id="live" hidden><input type="checkbox"> Live</label>
</header>
<aside id="not-live" aria-live="polite"><p hidden>Not live since <time></time>: <span></span></p></aside>`;
}

const REPEAT_PREFIX = "Nothing was done, because this form was already submitted. Its result was: ";

const renderActionResult = ({ encodedResults }: LayoutContext): Markup | undefined => {
  const results = encodedResults?.replace(/^repeated\./, "") ?? null;
  const repeat = results === encodedResults ? "" : REPEAT_PREFIX;
  const message = actionResultText(results)?.replace(/^/, repeat);
  if (message === undefined) return undefined;
  // The script has removed the result from the address, which an empty link loads again.
  return html`<div class="notice result"><p role="status">${message}</p><a href="" aria-label="Dismiss"></a></div>`;
};

/**
 * The message for each result code of an action. The URL carries only codes and counts, so a
 * crafted link cannot inject text into the page.
 */
const RESULT_MESSAGES: ReadonlyMap<string, string> = new Map([
  ...Object.entries(ALL_RESULT_MESSAGES).flatMap(([code, { summary, summaryIfForced }]) => [
    [code, summary] as const,
    ...(summaryIfForced === undefined ? [] : [[`despite_${code}`, summaryIfForced] as const]),
  ]),
  ["enqueued", "enqueued"],
  ["corrected", "requeued with the corrected payload"],
  ["may_be_outdated", "not changed: debounced, and a later job with the same key may have run"],
  ["debounced", "debounced: this waiting job was updated"],
  ["key_freed", "deleted, and its idempotency key was freed"],
  ["sent", "message sent"],
  ["child", "not cancelled (child jobs)"],
  ["children_unknown", "check for unfinished child jobs failed"],
  ["scheduled", "left alone: sleeping or due later"],
  [
    "no_result",
    "this form was already submitted, and its action was still running or had failed. Reload this page, and if it had no effect, start again",
  ],
  ["paused", "paused"],
  ["paused_unknown", "paused, but no job or worker uses this name"],
  [
    "pause_ignored",
    "paused, but workers of 0.14.0 keep running these jobs. Upgrade them, or pause the queue",
  ],
  ["resumed", "resumed"],
  ["hold_ended", "no longer throttled"],
  ["throttled", "throttled"],
  ["limit_set", "limit changed"],
  ["limit_reset", "limit override removed"],
  ["unchanged", "already in that state: nothing was changed"],
]);

/** Counts the result codes and encodes them for the redirect URL. */
export function encodeResults(codes: readonly string[]): string {
  const counts = new Map<string, number>();
  for (const code of codes) counts.set(code, (counts.get(code) ?? 0) + 1);
  return [...counts].map(([code, count]) => `${code}-${count}`).join(".") || "none";
}

/**
 * Formats the outcome of a dashboard action as a sentence. The input is a dot-separated list of
 * `<result>-<count>` pairs. Returns undefined if no pair is valid.
 */
function actionResultText(encodedResults: string | null): string | undefined {
  if (encodedResults === "none") return "No jobs selected.";
  const parts = (encodedResults ?? "").split(".", RESULT_MESSAGES.size).flatMap((part) => {
    const [, code = "", count = ""] = /^([a-z_]+)-([1-9]\d{0,5})$/.exec(part) ?? [];
    const message = RESULT_MESSAGES.get(code);
    return message === undefined ? [] : [{ count, message }];
  });
  const [first] = parts;
  if (first === undefined) return undefined;
  if (parts.length === 1 && first.count === "1") return `${capitalize(first.message)}.`;
  return `${parts.map(({ count, message }) => `${formatCount(Number(count))} ${message}`).join("; ")}.`;
}
