/** The overview's table of queues. */
import { type Count, describeCount } from "../../admin-shared/count.js";
import { formatDuration } from "../../admin-shared/format.js";
import { COUNTED_JOBS, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { button, DIMMED_ZERO, formatCount, hiddenInput, relativeTime } from "../ui/widgets.js";
import type { JobTotals, QueueSummary } from "./queue-totals.js";

/** The table of queues, with the job names in each. */
export function queueTable(request: PageRequest, queues: readonly QueueSummary[]): Markup {
  return html`<table class="queues" aria-labelledby="queues">
<thead><tr><th scope="col">Queue</th><th scope="col">Due</th><th scope="col">Oldest</th>\
<th scope="col" class="wide">Running</th><th scope="col" class="wide">Scheduled</th><th scope="col" class="wide">Blocked</th>\
<th scope="col">Failed</th><th scope="col" class="wide">Workers</th>\
${request.mayAct && html`<th scope="col"><span class="unseen">Action</span></th>`}</tr></thead>
${queues.map((summary) => queueRows(request, summary))}
</table>`;
}

function queueRows(request: PageRequest, summary: QueueSummary): Markup {
  const { queue, pausedAt, names } = summary;
  const isPaused = pausedAt !== null;
  // Unless all due jobs were read, the queue may have other names too.
  const only = names.length === 1 && !names[0]?.due.isAtLeast ? names[0] : undefined;
  // The job name's own workers show, since the queue's workers may lack its handler.
  const { workers, hasNoWorker } = only ?? summary;
  const [action, label] = isPaused ? ["resume-queue", "Resume"] : ["pause-queue", "Pause"];
  const pause =
    isPaused &&
    html` <span class="badge paused">paused</span> <small>${relativeTime(pausedAt, request.now)}</small>`;
  const form = html`<form method="post">${hiddenInput("name", queue)}${button(action, label, `${label} ${queue}`)}</form>`;
  return html`<tbody>
<tr>
<th scope="row">${queue}${only && html` <small class="only">${only.name}</small>`}${pause}\
${hasNoWorker && html`<small class="bad narrow">no worker</small>`}</th>
${jobCountCells(request, { ...summary, workers, hasNoWorker }, { queue, isPaused })}
${request.mayAct && html`<td>${form}</td>`}
</tr>
${
  !only &&
  names.map(
    (tally) => html`<tr class="part">
<th scope="row">${tally.name}</th>
${jobCountCells(request, tally, { queue, name: tally.name, isPaused })}
${request.mayAct && html`<td></td>`}
</tr>`,
  )
}
</tbody>`;
}

/** The queue and job name of a row. */
interface QueueRowScope {
  readonly queue: string;
  readonly name?: string;
  readonly isPaused: boolean;
}

const NONE_COUNTED = "None among the jobs counted";

function jobCountCells(
  { paths, now }: PageRequest,
  tally: JobTotals,
  scope: QueueRowScope,
): Markup {
  const { isPaused, ...filter } = scope;
  const { oldestDueAt, lost, retrying, workers } = tally;
  const countLink = (figure: "due" | "running" | "scheduled" | "blocked" | "failed"): Markup => {
    const count: Count = tally[figure];
    const href = paths.jobsUrl({ ...COUNTED_JOBS[figure], ...filter });
    if ((count.estimate ?? count.jobs) > 0)
      return html`<a href="${href}">${describeCount(count)}</a>`;
    return count.isAtLeast
      ? html`<a href="${href}" title="${NONE_COUNTED}" aria-label="${NONE_COUNTED}">–</a>`
      : DIMMED_ZERO;
  };
  return html`<td>${countLink("due")}</td>
<td>${oldestDueAt && formatDuration(Number(now) - Number(oldestDueAt))}</td>
<td class="wide">${countLink("running")}${lost > 0 && html` <small class="bad">+${lost} lost</small>`}</td>
<td class="wide">${countLink("scheduled")}${retrying > 0 && html` <small class="retrying">+${formatCount(retrying)} retrying</small>`}</td>
<td class="wide">${countLink("blocked")}</td>
<td>${countLink("failed")}</td>
<td class="wide">${tally.hasNoWorker ? html`<strong class="bad">none</strong>` : !isPaused && workers}</td>`;
}
