/** Gives each form a token, and recognizes a second submission by that token and its fields. */

import { usageError } from "../../errors.js";
import { actOnce } from "../../operator/seen/act-once.js";
import type { Page, PageRequest } from "../request.js";
import { html, type Markup, markupToString, rawHtml } from "../ui/html.js";
import { hiddenInput, messagePage } from "../ui/widgets.js";
import { hiddenInputs } from "./form-pages.js";

const TOKEN_FIELD = "once";
const MAX_FORM_AGE_DAYS = 7;

/** Fields that the dashboard fills in, and that differ if the browser loads a page again. */
const VOLATILE_FIELDS: ReadonlySet<string> = new Set([
  "seen",
  "shown",
  "preview",
  "dueAt",
  "retryOnly",
]);

/**
 * These set a state, and `seen` refuses them if it has changed, as it has after their own first
 * submission. A receipt would go on answering "Paused" after the queue was resumed.
 */
const setsSeenState = (form: URLSearchParams): boolean =>
  /^(pause|resume|set|reset|clear|cancel|reschedule|skip)\b/.test(form.get("action") ?? "") &&
  Boolean(form.get("seen"));

const dateDaysAgo = (days: number): string =>
  new Date(Date.now() - days * 86_400_000).toISOString().slice(0, 10);

/** Adds a token to every form that posts, so that no page can forget it. */
export function addFormTokens(page: Markup, inherited?: string): Markup {
  const token = inherited ?? `${dateDaysAgo(0)}_${crypto.randomUUID()}`;
  const input = markupToString(hiddenInput(TOKEN_FIELD, token));
  return rawHtml(
    markupToString(page).replaceAll(/<form [^>]*method="post"[^>]*>/g, (tag) => tag + input),
  );
}

/** A submitted form. */
export interface Submission {
  readonly form: URLSearchParams;
  /** Identifies the view of the page. Scripts send none. */
  readonly token: string | undefined;
  readonly onError: (error: unknown) => void;
}

/** Removes the token from a form's fields, and returns it. */
export function takeToken(form: URLSearchParams): string | undefined {
  const token = form.get(TOKEN_FIELD) ?? undefined;
  form.delete(TOKEN_FIELD);
  return token;
}

/**
 * Calls `act`, unless this form was already submitted with the same values. It then returns the
 * first result, marked as a repeat, or undefined if there is none yet.
 *
 * @param act If it has acted, returns the encoded results, or a URL that ends in them. Otherwise
 * returns a refusal or a request for confirmation.
 * @throws {QueueError} `INVALID_OPTION` if the form is so old that its receipt may be gone.
 */
export async function submitOnce<Refusal extends object>(
  request: PageRequest,
  { form, token, onError }: Submission,
  act: () => Promise<string | Refusal>,
): Promise<string | Refusal | undefined> {
  if (token === undefined || setsSeenState(form)) return act();
  const key = await getReceiptKey(token, form);
  const before = dateDaysAgo(MAX_FORM_AGE_DAYS + 1);
  const receipt = { key, before, isResumable: form.has("preview"), onError };
  const submitted = await actOnce(request, receipt, act);
  if ("outcome" in submitted) return submitted.outcome;
  return submitted.earlier?.replace(/^(.*\?told=)?/, "$&repeated.");
}

/** Answers a second submission of a confirmed preview, while the first has no result. */
export const noResultPage = (form: URLSearchParams): Page | undefined =>
  form.has("preview")
    ? withResumeForm(messagePage(202, "Still running", NO_RESULT_TEXT), form)
    : undefined;

const NO_RESULT_TEXT =
  "This form was already submitted, and its action is still running, unless it was interrupted. It may have changed some of the jobs. Changing the remaining ones changes no job twice.";

/**
 * Offers to carry out a confirmed preview again, if it has not ended. The button adds a field, so
 * that its submission gets a receipt of its own.
 */
export function withResumeForm(page: Page, form: URLSearchParams): Page {
  const isRunning = page.status === 202;
  if (!form.has("preview") || (!isRunning && page.status !== 503)) return page;
  const content = html`${page.content}<form method="post">${hiddenInputs(form)}
<p>${isRunning && html`<button>Check again</button> `}<button name="resumed" value="yes">Change the remaining jobs</button></p></form>`;
  return { ...page, content };
}

async function getReceiptKey(token: string, form: URLSearchParams): Promise<string> {
  const [date = ""] = /^\d{4}-\d\d-\d\d/.exec(token) ?? [];
  if (date < dateDaysAgo(MAX_FORM_AGE_DAYS))
    throw usageError(
      `The form is more than ${MAX_FORM_AGE_DAYS} days old, so nothing was changed. Open its page again.`,
    );
  const fields = [...form].filter(([name]) => !VOLATILE_FIELDS.has(name));
  return `${date}_${await hashText(JSON.stringify([token, fields]))}`;
}

export async function hashText(text: string): Promise<string> {
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
  return btoa(String.fromCharCode(...new Uint8Array(digest)));
}
