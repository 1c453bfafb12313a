/** The styles of the overview, the error groups and the charts. */
export const OVERVIEW_CSS = `
.figures { display: grid; grid-template-columns: repeat(7, auto); margin: 12px 0 0; }
.figures div { padding: 7px 14px; border-left: 1px solid var(--line); }
.figures div:first-child { border-left: 0; }
.figures dd { font-size: 20px; line-height: 1.3; overflow-wrap: normal; }
.figures small { display: inline-block; }
.figures a { color: inherit; }
.part { border-top: 0; }
.part > * { padding-top: 0; color: var(--soft); font-weight: 400; }
.part th { padding-left: 24px; }
main:has(.queues) { max-width: 1392px; }
.queues { margin-top: 12px; }
.queues tbody th { min-width: 9em; }
.queues :is(th, td).change { width: 35%; padding-left: 24px; text-align: left; white-space: normal; }
.spark { width: 62px; height: 16px; margin-right: 8px; vertical-align: -3px; fill: none; stroke: var(--bar-ink); stroke-width: 1.5; stroke-linejoin: round; }
#stuck { margin: -6px 0 6px; font-size: 15px; }
.fine::before { content: "\\2713"; color: var(--good); font-weight: 700; margin-right: 8px; }
.stuck li { display: flex; align-items: center; gap: 12px; padding: 6px 12px; }
.stuck li::before { content: "\\2013"; flex: none; width: 20px; height: 20px; border: 1px solid var(--warn); border-radius: 50%;
  color: var(--warn); font-weight: 700; line-height: 18px; text-align: center; }
.stuck .bad::before { content: "!"; border-color: var(--bad); background: var(--bad); color: var(--card); }
.stuck .bad { color: inherit; }
.stuck div { flex: 1; min-width: 0; overflow-wrap: anywhere; }
.stuck p { margin: 0; max-width: none; }
.stuck div > small { display: block; }
#more-stuck summary { width: fit-content; padding: 4px 0; color: var(--link); }
#more-stuck:not([open]) + .figures { margin-top: 2px; }
.failures caption { padding: 6px 10px 0; background: var(--card); color: var(--soft); font-size: 12px; text-align: left; }
.failures :is(th, .since) small { display: block; }
.omitted p { margin: 6px 0 0; color: var(--soft); overflow-wrap: anywhere; }
.omitted .pager { flex-wrap: wrap; row-gap: 4px; }
.failures .whose { width: 24%; }
.who { margin-bottom: 3px; padding: 3px 8px; background: var(--tint); }
a.who { color: var(--link); }
.failures .moment { width: 128px; white-space: nowrap; }
.failures .size { width: 64px; font-weight: 600; }
.failures .act { width: 132px; }
.failures .size:last-child { width: 196px; }
.queues .only { margin-left: 6px; font-size: 13px; }
.failures td code { white-space: normal; }
.failures .error { color: var(--ink); font-family: ui-monospace, "SF Mono", Menlo, Consolas, monospace; }
.periods { display: flex; gap: 16px; margin-bottom: 8px; }
.periods a { color: var(--soft); border-bottom: 2px solid transparent; }
.periods [aria-current] { color: var(--ink); border-color: var(--link); font-weight: 600; }
figure { display: flex; flex-direction: column; justify-content: space-between; min-width: 0; margin: 0; }
figcaption { display: flex; flex-wrap: wrap; gap: 0 10px; color: var(--soft); font-size: 12px; }
figcaption .title { margin-right: auto; color: var(--ink); font-weight: 500; }
figcaption b { color: var(--ink); font-weight: 600; }
figure .done { --mark: var(--bar); } figure .failed { --mark: var(--bad); } figure .retried { --mark: var(--amber); }
figure .longest { --mark: var(--pale); } figure .median { --mark: var(--bar-ink); }
figure .mark { color: inherit; white-space: nowrap; }
figure .mark::before { content: ""; display: inline-block; width: 8px; height: 9px; margin-right: 4px; background: var(--mark); forced-color-adjust: none; }
figure .mark:is(.retried, .median)::before { width: 4px; }
.plot { display: grid; grid-template-columns: 38px minmax(0, 1fr); gap: 3px 6px; margin-top: 12px; color: var(--faint); font-size: 10px; line-height: 12px; white-space: nowrap; }
.plot .scale { display: flex; flex-direction: column; align-items: end; justify-content: space-between; margin: -6px 0; }
.plot .ends { grid-column: 2; display: flex; justify-content: space-between; }
.chart { display: block; width: 100%; height: 54px; overflow: visible; }
.chart path { fill: var(--mark); }
.chart rect { fill: var(--ink); opacity: 0; }
.chart rect:hover { opacity: .1; }
.chart .rule { stroke: var(--line); vector-effect: non-scaling-stroke; }
.large { display: grid; gap: 12px; }
.large figure { padding: 12px; }
.large figcaption { font-size: 13px; }
.large .chart { height: 132px; }
.trend { position: relative; margin-top: 12px; gap: 0; }
.trend .periods:has(+ figure) { position: absolute; top: 10px; right: 14px; font-size: 13px; }
.trend figcaption { padding-right: 150px; gap: 0 14px; }
.trend figcaption .title { margin-right: 4px; }
.trend .chart { height: 84px; }
.trend ~ h2, .trend ~ .section-head h2 { margin-top: 20px; }
.section-head { display: flex; align-items: baseline; gap: 12px; }
.surge { text-decoration: underline; }
.plot .each span { display: flex; flex: 1; justify-content: center; min-width: 0; }

@media (max-width: 900px) {
  .queues .wide { display: none; }
  .queues .narrow { display: block; }
  .figures { grid-template-columns: repeat(4, auto); }
  .figures div:nth-child(4n + 1) { border-left: 0; }
  .figures div:last-child { grid-column: span 2; }
  .figures div:nth-child(n + 5) { border-top: 1px solid var(--line); }
}
@media (max-width: 640px) {
  .figures div { padding: 8px; }
  .figures dd { font-size: 17px; }
  .figures small, .queues td small { display: block; }
  .part th { padding-left: 14px; }
  figcaption .title { width: 100%; }
  .trend figcaption .title { padding-right: 140px; }
  .numbers :is(th, td) { padding: 7px 4px; font-size: 12px; }
  .stuck li { align-items: start; flex-wrap: wrap; row-gap: 6px; }
  .stuck form { width: 100%; padding-left: 32px; }
  .queues .only { display: block; margin: 0; }
  .queues { display: grid; grid-template-columns: minmax(6em, 1fr) repeat(4, auto); }
  .queues :is(thead, tbody, tr) { display: grid; grid-column: 1 / -1; grid-template-columns: subgrid; }
  :is(.queues, .numbers) :is(th, td):not(:first-child) { white-space: normal; overflow-wrap: normal; }
  .queues :is(th, td).change { grid-area: 2 / 1 / 3 / -1; width: auto; padding: 0 6px 7px; }
  .queues :is(th.change, td.change:empty) { display: none; }
  .queues tbody th { min-width: 0; }
  .queues td button { padding: 2px 4px; }
  .trend figcaption { padding: 0; gap: 6px 10px; }
}
@container (max-width: 900px) {
  .failures :is(thead, td:empty) { display: none; }
  .failures tr { display: flex; flex-wrap: wrap; align-items: baseline; gap: 6px 12px; padding: 10px; }
  .failures tr > :is(th, td, .size):nth-child(n) { width: auto; padding: 0; }
  .failures :is(th, .whose, .since) { flex-basis: 100%; }
  .failures .since small { display: inline; }
  .failures td::before { color: var(--soft); font-weight: 400; }
  .failures .since::before { content: "Since "; } .failures .since:has(+ .next)::before { content: "Oldest "; }
  .failures .last::before { content: "Last "; } .failures .next::before { content: "Next attempt "; } .failures .size::before { content: "Jobs "; }
  .failures .act { margin-left: auto; }
}`;
