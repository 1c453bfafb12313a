/** The pages that answer a submitted form with a question or a refusal. */
import type { Page, PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { capitalize, hiddenInput } from "../ui/widgets.js";

/** `data-live="0"` turns off the refresh, which would replace what the operator is deciding. */
export const formPage = (status: number, title: string, body: HtmlValue): Page => ({
  status,
  title,
  content: html`<h1 data-live="0">${title}</h1>${body}`,
});

export const hiddenInputs = (fields: Iterable<readonly [string, string]>): readonly Markup[] =>
  Array.from(fields, ([name, value]) => hiddenInput(name, value));

export const backLink = ({ query }: PageRequest, text = "Back"): Markup =>
  html`<a href="?${query.toString()}">${text}</a>`;

export const confirmButton = (text: string, isDangerous: boolean): Markup =>
  html`<button name="confirmed" value="yes"${isDangerous && html` class="danger"`}>${text}</button>`;

/** Asks whether to submit `fields` again, as `confirmed`. `body` may contain more inputs. */
export function confirmationPage(
  request: PageRequest,
  fields: Iterable<readonly [string, string]>,
  verb: "delete" | "free key" | "requeue" | "run",
  body: HtmlValue,
): Page {
  const form = html`<form method="post">${hiddenInputs(fields)}${body}
${confirmButton(capitalize(verb), verb === "delete" || verb === "free key")} ${backLink(request)}</form>`;
  return formPage(200, `Confirm ${verb}`, form);
}
