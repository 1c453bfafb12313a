import { limitForm } from "../limits/limit-forms.js";
import type { Page, PageRequest } from "../request.js";
import { html } from "../ui/html.js";
import { backLink } from "./form-pages.js";
import { rescheduleForm } from "./reschedule-form.js";

/** Adds a submitted form to the page that refuses it, so that the operator's input is not lost. */
export function offerAgain(page: Page, request: PageRequest, form: URLSearchParams): Page {
  const action = form.get("action") ?? "";
  if (!/^(reschedule|set-limit|set-throttle)$/.test(action)) return page;
  const content = html`<div role="alert" data-live="0">${page.content}</div>
${action === "reschedule" ? rescheduleForm(form) : limitForm(form)}${backLink(request)}`;
  return { ...page, content };
}
