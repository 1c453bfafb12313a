import type { StoredJob } from "../admin/index.js";
import { html, type Markup } from "./html.js";
import type { Paths } from "./paths.js";
import { progressBar } from "./progress-bar.js";

/** A link to a job with its name and id, and below it how far it is, and the latest error. */
export const jobLink = (
  paths: Paths,
  { id, name, status, lastError, progress }: StoredJob,
): Markup =>
  html`<a href="${paths.to({ page: "job", id })}">${name} <small>#${id}</small></a>
${(status === "running" || (status === "queued" && progress !== null)) && html`<small>${progressBar(progress)}</small>`}
${lastError !== null && html`<span class="error">${lastError}</span>`}`;
