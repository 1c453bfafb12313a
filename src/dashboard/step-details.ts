import { harmlessJson } from "../admin/harmless-text.js";
import type { StoredChildren, StoredStep } from "../admin/index.js";
import { lengthText } from "../admin/time-texts.js";
import { stepErrorText, stepStateText } from "../admin/wait-texts.js";
import { html, type Markup } from "./html.js";
import type { PageRequest } from "./page-request.js";
import { quantity } from "./queue-table.js";
import { fullMoment } from "./times.js";

/** So much is shown of a value: the command line has all of it. */
const SHOWN_CHARACTERS = 1_000;

/** How a step has ended, or until when it waits. */
export function stepState(step: StoredStep, now: Date): Markup {
  const { startedAt, endedAt, dueAt, hasFailed, hasLost, isUnreached } = step;
  if (endedAt === null)
    return html`<span class="badge">${stepStateText(step)}</span>${dueAt !== null && html` until ${fullMoment(dueAt, now)}`}`;
  const state = hasFailed ? "failed" : (hasLost ?? isUnreached) === true ? "cancelled" : "done";
  const ms = Number(endedAt) - Number(startedAt);
  return html`<span class="badge ${state}">${stepStateText(step)}</span>${ms >= 1_000 && ` after ${lengthText(ms)}`}`;
}

/** What a step waited for or threw, and its value if payloads are shown. */
export function stepDetails(request: PageRequest, step: StoredStep): Markup | undefined {
  const { name, message, key, children, valueBytes, error } = step;
  if (error !== undefined) return html`<br><small class="error">${stepErrorText(error)}</small>`;
  if (children !== null) return childList(request, children);
  // Unless the handler gives it another one, that is its name.
  const isNamedSo = name === `${message} ${key}`;
  const told =
    message !== null && !isNamedSo && html`<br><small>message ${message}, key ${key}</small>`;
  if (!request.showPayloads || valueBytes === 0) return html`${told}`;
  return html`${told}<br>${"value" in step ? valueOf(step.value) : html`<small>value of ${quantity(valueBytes)} bytes</small>`}`;
}

function valueOf(value: unknown): Markup {
  const text = harmlessJson(value);
  const isCut = text.length > SHOWN_CHARACTERS;
  return html`<code>${text.slice(0, SHOWN_CHARACTERS)}${isCut && "…"}</code>`;
}

/** Each job with its state; of many the first ones. */
function childList({ paths }: PageRequest, { name, count, open, first }: StoredChildren): Markup {
  if (count === 0) return html`<br><small>no jobs ${name}</small>`;
  const links = first.map(({ id, status }) =>
    status === "deleted"
      ? html` #${id} deleted`
      : html` <a href="${paths.to({ page: "job", id })}">#${id}</a> <span class="${status}">${status}</span>`,
  );
  const more = count - first.length;
  const summary = html`${quantity(count)} jobs ${name}${open > 0 && html`, ${quantity(open)} open`}:`;
  return html`<br><small>${count === 1 ? name : summary}${links}${more > 0 && html` and ${quantity(more)} more`}</small>`;
}
