/** The field in which a form carries what the operator saw, and the page that says what has changed. */

import { formatLimit } from "../../features/limits/admin.js";
import { actIfUnchanged } from "../../operator/seen/act-if-unchanged.js";
import { encodeFacts, type Facts } from "../../operator/seen/facts.js";
import type { Subject } from "../../operator/seen/read-facts.js";
import type { PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { button, hiddenInput, timeElement } from "../ui/widgets.js";

export const seenInput = (facts: Facts): Markup => hiddenInput("seen", encodeFacts(facts));

/** The button that pauses or resumes a queue or job name. `suffix` follows its verb. */
export function pauseForm(
  kind: "queue" | "jobs",
  name: string,
  pausedAt: Date | null,
  suffix = "",
): Markup {
  const verb = pausedAt ? "Resume" : "Pause";
  const label = kind === "queue" ? `${verb} ${name}` : `${verb} all ${name} jobs`;
  return html`<form method="post">${hiddenInput("name", name)}${seenInput({ pausedAt })}${button(`${verb.toLowerCase()}-${kind}`, verb + suffix, label)}</form>`;
}

/** Why a form has done nothing. */
export interface Refusal {
  readonly status: 409;
  readonly message: HtmlValue;
  /** The field `seen` of a form that is offered again, now that the operator knows of the change. */
  readonly seen: string;
}

const CHANGES: Readonly<Record<keyof Facts, (current: Facts) => HtmlValue>> = {
  createdAt: () => "this id has been given to another job",
  end: ({ end }) =>
    end
      ? html`the job has finished as ${end.status}, at ${timeElement(end.at)}`
      : "the job has been requeued",
  holdsKey: () => "the job has stopped blocking its ordering key",
  startedAt: () => "the job has run again",
  editedAt: () => "the job's payload has been edited",
  sleep: ({ sleep }) =>
    sleep
      ? html`the job has begun another sleep, in the step <b>${sleep.name}</b>`
      : "the sleep has ended",
  dueAt: ({ dueAt }) =>
    dueAt ? html`the due time has changed to ${timeElement(dueAt)}` : "the job has run",
  wait: ({ wait }) =>
    html`that wait has ended${wait && html`, and the job now waits in the step <b>${wait.name}</b>`}`,
  pausedAt: ({ pausedAt }) =>
    pausedAt ? html`a new pause has begun, at ${timeElement(pausedAt)}` : "the pause has ended",
  until: ({ until }) =>
    until
      ? html`another throttle has been set, until ${timeElement(until)}`
      : "the throttle has ended",
  limit: ({ limit }) =>
    limit ? `the override has changed to ${formatLimit(limit)}` : "the override has been removed",
};

/** Calls `act`, unless the subject differs from the form's field `seen`, which scripts may omit. */
export async function unlessChanged<R>(
  request: PageRequest,
  form: URLSearchParams,
  subject: Subject,
  act: (locked: PageRequest) => Promise<R>,
): Promise<R | Refusal> {
  const seen = form.get("seen");
  if (!seen) return act(request);
  const checked = await actIfUnchanged(request, subject, seen, act);
  if (checked.outcome === "acted") return checked.result;
  if (checked.outcome === "busy")
    return {
      status: 409,
      message: "Nothing was done, because another transaction holds a lock. Try again.",
      seen,
    };
  const { fact, current } = checked;
  const message = html`Nothing was done. Since you opened the page, ${CHANGES[fact](current)}.`;
  return { status: 409, message, seen: encodeFacts(current) };
}
