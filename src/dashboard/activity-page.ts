import type { ActivityPeriod, ActivitySlice, JobActivity } from "../admin/index.js";
import { preciseText } from "../admin/time-texts.js";
import {
  activityList,
  countsText,
  KEY,
  nothingRan,
  periodLinks,
  periodOf,
  timesText,
  took,
  waited,
} from "./activity-list.js";
import { ranChart, type Times, timesChart } from "./chart.js";
import { html, type Markup } from "./html.js";
import type { Page, PageRequest } from "./page-request.js";
import { quantity } from "./queue-table.js";
import { filterOf } from "./selection.js";

const MOST_SHOWN = 200;

/** What ran of every job name, or of one in a queue: then with large charts, and in numbers. */
export async function activityPage(request: PageRequest): Promise<Page> {
  const { query, paths } = request;
  const period = periodOf(query);
  const queue = filterOf(query, "queue");
  const name = filterOf(query, "name");
  const all = await request.admin.activity(request.db, { period });
  const isOne = queue !== undefined && name !== undefined;
  const job = all.find((each) => each.queue === queue && each.name === name);
  const title = isOne ? `${name} in ${queue}` : "Activity";
  return {
    status: 200,
    title,
    content: html`<h1 id="activity">${isOne ? html`${name} <small>${queue}</small>` : title}</h1>
${periodLinks(period, (each) => paths.toActivity({ period: each, queue, name }))}
${
  isOne
    ? job === undefined
      ? nothingRan(period)
      : figuresOf(job, period)
    : activityList(request, all, { period, most: MOST_SHOWN })
}`,
  };
}

function figuresOf({ slices, ...sum }: JobActivity, period: ActivityPeriod): Markup {
  const [first, last] = [slices.at(0), slices.at(-1)];
  const axis = html`<p class="axis"><span>${first && axisLabel(first, period)}</span><span>${last && axisLabel(last, period)}</span></p>`;
  return html`<div class="large">
<section>${countsText(sum)}${ranChart(slices)}${axis}</section>
<section>${timesText("waited", waited(sum))}${timesChart(slices, waited)}${axis}</section>
<section>${timesText("took", took(sum))}${timesChart(slices, took)}${axis}</section>
</div>
${KEY}
<h2 id="numbers">In numbers</h2>
<table class="numbers" aria-labelledby="numbers">
<thead><tr><th scope="col">From, UTC</th><th scope="col">Done</th><th scope="col">Failed</th><th scope="col">Retried</th><th scope="col">Waited</th><th scope="col" class="wide">99th</th><th scope="col">Took</th><th scope="col" class="wide">99th</th></tr></thead>
<tbody>${slices.toReversed().map((slice) => numbers(slice, period))}</tbody>
</table>`;
}

/** When a slice begins: "14:05", or "Mon 21 Dec" for a day. */
function labelOf({ at }: ActivitySlice, period: ActivityPeriod): string {
  if (period !== "week") return at.toISOString().slice(11, 16);
  return at.toLocaleDateString("en-GB", {
    weekday: "short",
    day: "numeric",
    month: "short",
    timeZone: "UTC",
  });
}

/** With the day, or an axis of 24 hours would seem to run backwards, from 06:00 to 05:00. */
const axisLabel = (slice: ActivitySlice, period: ActivityPeriod): string =>
  period === "day"
    ? `${labelOf(slice, "week")}, ${labelOf(slice, period)}`
    : labelOf(slice, period);

function numbers(slice: ActivitySlice, period: ActivityPeriod): Markup {
  const { done, failed, retried } = slice;
  const time = (times: Times, which: "median" | "p99"): string => {
    const found = times(slice);
    return found === null ? "" : preciseText(found[which]);
  };
  return html`<tr>
<th scope="row">${labelOf(slice, period)}</th>
${[done, failed, retried].map((count) => html`<td>${count === 0 ? html`<span class="zero">0</span>` : quantity(count)}</td>`)}
<td>${time(waited, "median")}</td><td class="wide">${time(waited, "p99")}</td>
<td>${time(took, "median")}</td><td class="wide">${time(took, "p99")}</td>
</tr>`;
}
