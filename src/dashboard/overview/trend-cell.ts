/** Shows whether a queue's backlog is shrinking, as far as that has been measured. */
import { formatDuration } from "../../feature-admin/format.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { formatCount } from "../ui/widgets.js";
import { type DuePoint, measureTrend } from "./due-history.js";

/** @param measure What to show until two counts are a minute apart. */
export function renderTrend(points: readonly DuePoint[], measure: Markup): HtmlValue {
  if (points.every(({ due }) => due === 0)) return false;
  const trend = measureTrend(points);
  if (trend === undefined) return measure;
  const { from, to, perMinute, emptyInMs } = trend;
  const rate = formatCount(Math.max(1, Math.round(Math.abs(perMinute))));
  const change = perMinute === 0 ? "no change" : `${perMinute < 0 ? "−" : "+"}${rate} a minute`;
  const title = `From ${formatCount(from.due)} to ${formatCount(to.due)} due jobs in ${to.atSeconds - from.atSeconds} s`;
  return html`${sparkline(points)}<span title="${title}">${change}\
${emptyInMs && html` <small>empty in about ${describeTimeLeft(emptyInMs)} at this rate</small>`}</span>`;
}

/** One minute of measurement cannot support "83 min". */
function describeTimeLeft(ms: number): string {
  const minutes = Math.max(1, Math.round(ms / 60_000));
  if (minutes < 55) return `${minutes < 15 ? minutes : 5 * Math.round(minutes / 5)} min`;
  const hours = minutes < 180 ? Math.round(minutes / 30) / 2 : Math.round(minutes / 60);
  return hours < 48 ? `${hours} h` : formatDuration(ms);
}

/** Spans the measured range, so that it shows the direction rather than the size of a change. */
function sparkline(points: readonly DuePoint[]): Markup {
  const scale = (read: (point: DuePoint) => number, size: number): readonly number[] => {
    const values = points.map(read);
    const [min, max] = [Math.min(...values), Math.max(...values)];
    return values.map((each) => Math.round(size * (max > min ? (each - min) / (max - min) : 0.5)));
  };
  const [xs, ys] = [scale(({ atSeconds }) => atSeconds, 60), scale(({ due }) => -due, 14)];
  const line = xs.map((x, index) => `${x},${ys[index]}`).join(" ");
  return html`<svg class="spark" viewBox="-1 -1 62 16" aria-hidden="true"><polyline points="${line}"/></svg>`;
}
