/** The list of the app's job definitions. It runs no query. */

import type { JobDefinition } from "../../define/job-definition.js";
import { formatPreciseDuration } from "../../operator/text/format.js";
import { formatShape } from "../forms/shape.js";
import { mayUse, type Page, type PageRequest } from "../request.js";
import { html } from "../ui/html.js";
import { messagePage } from "../ui/widgets.js";

export function definitionsPage(request: PageRequest): Page {
  const { definitions, paths } = request;
  const title = "Job definitions";
  if (definitions.size === 0)
    return messagePage(
      200,
      title,
      'No job definitions are loaded. Pass your queue module to the studio, or allow "enqueue" in createDashboard().',
    );
  const items = [...definitions].map(
    ([name, definition]) =>
      html`<li><div><h2>${name}</h2><small>${formatOptions(definition)}</small><code>${formatShape(definition.payload)}</code></div>
${mayUse(request, "enqueue") && html`<a class="button" href="${paths.to({ page: "enqueue" }, { name })}" aria-label="${`Enqueue ${name}`}">Enqueue</a>`}</li>`,
  );
  const content = html`<h1 data-live="0">${title}</h1><ul class="definitions">${items}</ul>`;
  return { status: 200, title, content };
}

const formatOptions = (job: JobDefinition): string =>
  [
    `queue ${job.queue}`,
    `max attempts ${job.maxAttempts}`,
    job.timeoutMs && `timeout ${formatPreciseDuration(job.timeoutMs)}`,
    `priority ${job.priority}`,
    job.idempotencyKey && "idempotency key",
    job.orderingKey && "ordering key",
    job.limitKey && "limit key",
    job.debounce && "debounced",
    job.on?.length && `subscribes to ${job.on.join(", ")}`,
  ]
    .filter(Boolean)
    .join(" · ");
