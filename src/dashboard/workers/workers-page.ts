/** The page of workers. */
import type { StoredWorker } from "../../admin/index.js";
import type { Page, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { relativeTime } from "../ui/widgets.js";

const MAX_WORKERS_SHOWN = 50;

export async function workersPage(request: PageRequest): Promise<Page> {
  const workers = (await request.admin.listWorkers(request.db)).filter(({ isAlive }) => isAlive);
  const content = html`<h1 id="workers">Workers</h1>${workerTable(request, workers)}`;
  return { status: 200, title: "Workers", content };
}

/** Wraps each name in `<bdi>`, so that a right-to-left name does not reorder the others. */
const renderNameList = (names: readonly string[]): readonly Markup[] =>
  names.map((name, index) => html`${index > 0 && ", "}<bdi>${name}</bdi>`);

function workerTable({ now }: PageRequest, workers: readonly StoredWorker[]): Markup {
  if (workers.length === 0)
    return html`<p class="none">No workers seen in the last 30 seconds. Drains and workers behind a pooler are not visible.</p>`;
  const omitted = workers.length - MAX_WORKERS_SHOWN;
  return html`<table class="workers" aria-labelledby="workers">
<thead><tr><th scope="col">Worker</th><th scope="col">Queues</th><th scope="col" class="wide">Jobs</th><th scope="col" class="end">Started</th></tr></thead>
<tbody>${workers.slice(0, MAX_WORKERS_SHOWN).map(
    ({ id, queues, names, startedAt }) => html`<tr>
<td><code>${id}</code></td>
<td>${renderNameList(queues)}</td>
<td class="wide">${renderNameList(names)}</td>
<td class="end">${relativeTime(startedAt, now)}</td>
</tr>`,
  )}</tbody>
</table>
${omitted > 0 && html`<p class="none">And ${omitted} more.</p>`}`;
}
