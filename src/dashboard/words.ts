import type { Word } from "../admin/report/words.js";
import { html, type Part } from "./html.js";
import type { PageRequest } from "./page-request.js";
import { progressBar } from "./progress-bar.js";
import { fullMoment } from "./times.js";

/** Lays out a word of a report. */
export function wordMarkup({ paths, now }: PageRequest, word: Word): Part {
  if (typeof word === "string") return word;
  switch (word.kind) {
    case "name":
      return html`<b>${word.text}</b>`;
    case "code":
      return html`<code>${word.text}</code>`;
    case "time":
      return fullMoment(word.at, now);
    case "progress":
      return progressBar(word.progress);
    case "job": {
      const { id, name, status } = word;
      return html`<a href="${paths.to({ page: "job", id })}">${name} <small>#${id}</small></a>${status && html` <span class="badge ${status}">${status}</span>`}`;
    }
    case "jobs":
      return html`<a href="${paths.toJobs(word.filter)}">${word.text}</a>`;
    case "schedules":
      return html`<a href="${paths.to({ page: "schedules" })}">${word.text}</a>`;
  }
}
