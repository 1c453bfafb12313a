/** The styles of the search fields and the job lists. */
export const LIST_CSS = `
.search { display: flex; flex: 1 0 140px; max-width: 420px; margin-left: 8px; }
[type="search"] { flex: 1; width: 0; font: inherit; color: var(--ink); background: var(--card); border: 1px solid var(--faint); border-radius: 6px; padding: 4px 10px; text-overflow: ellipsis; }
.with-states { display: grid; grid-template-columns: 176px minmax(0, 1fr); align-items: start; gap: 0 20px; max-width: 1392px; margin: 0 auto; padding: 16px 16px 32px; }
.with-states main { max-width: none; margin: 0; padding: 0; }
.states { position: sticky; top: 16px; display: grid; gap: 2px; }
.states > a { display: flex; align-items: center; gap: 8px; padding: 6px 10px; border-radius: 6px; color: var(--ink); }
.states > a:hover { background: var(--tint); text-decoration: none; }
.states > a[aria-current] { background: var(--chosen); font-weight: 600; }
.states i { flex: none; border: 4px solid; border-radius: 50%; }
.states .queued { color: var(--amber); } .states .cancelled { color: var(--faint); }
.states span { margin-left: auto; color: var(--soft); font-size: 13px; }
.states span:empty::after { content: "?"; }
.states div { grid-column: 1 / -1; padding: 6px 10px; font-size: 12px; }
.list-head { display: flex; flex-wrap: wrap; align-items: baseline; gap: 0 12px; margin: 2px 0 10px; }
.list-head h1, .total { margin: 0; }
.total { color: var(--soft); }
.finders { position: relative; }
.finder { display: flex; gap: 8px; height: 36px; margin-bottom: 10px; }
.finders .finder { margin-right: 88px; }
.finders summary { position: absolute; top: 0; right: 0; width: 80px; padding: 0 10px; line-height: 34px; white-space: nowrap; }
.filters .filter { display: grid; grid-template-columns: repeat(4, minmax(0, 1fr)); margin: 0 0 10px; padding: 12px; background: var(--card); border: 1px solid var(--line); border-radius: 6px; }
.filters label:not(.tick) { flex-direction: column; align-items: stretch; gap: 2px; font-size: 12px; }
.filters label.tick { flex-direction: row; }
.filters .filter input { width: 100%; font-size: 14px; }
.filters p { grid-column: 1 / -1; max-width: none; margin: 0; }
.chips { display: flex; flex-wrap: wrap; align-items: baseline; gap: 6px 8px; margin-bottom: 10px; font-size: 13px; overflow-wrap: anywhere; }
.chip { padding: 3px 10px; border-radius: 13px; background: var(--chosen); color: var(--soft); }
.chip bdi { color: var(--ink); font-weight: 600; }
.chip::after { content: "\\d7"; margin-left: 8px; color: var(--ink); }
#groups:not(:empty) { margin-bottom: 10px; }
#mentions { overflow-wrap: anywhere; }
#groups > h2 { display: none; }
.groups > summary { padding: 6px 10px; background: var(--card); border: 1px solid var(--line); border-radius: 6px; }
.groups h2 { margin-top: 12px; }
.empty { max-width: none; margin-top: 10px; padding: 24px 16px; border: 1px dashed var(--line); border-radius: 6px; color: var(--soft); text-align: center; overflow-wrap: anywhere; }
.key { display: block; }
.job-rows :is(th, td) { padding-block: 6px; vertical-align: middle; white-space: nowrap; }
.job-rows tbody tr:hover { background: var(--paper); }
.job-rows tbody tr:has(:checked) { background: var(--chosen); }
.job-rows td:not(.about) { color: var(--soft); font-size: 13px; }
.job-rows .badge { vertical-align: 0; }
.job-rows .about { width: 100%; max-width: 0; }
.job-rows .short { max-width: 11vw; }
.job-rows :is(a, input) { scroll-margin-bottom: 96px; }
.short, .about div, .gist > * { overflow: hidden; text-overflow: ellipsis; }
.about a:first-child { font-weight: 600; }
.about a { outline-offset: -2px; }
.about .key { display: inline; margin-left: 4px; }
.about progress { width: 72px; }
.gist { display: flex; align-items: baseline; gap: 0 12px; color: var(--soft); }
.gist .error { display: block; }
.gist .bad { color: var(--bad); }
.gist .preview { flex: 1 0 15%; font-size: 12px; }
.mention { font-size: 12px; white-space: normal; overflow-wrap: anywhere; }
.mention bdi:first-child { color: var(--soft); }
#mentions table:not(:has(td:nth-child(2):not(:empty))) tr > :nth-child(2) { display: none; }
.reach { max-width: none; margin-top: 10px; }
.reach [aria-disabled] { color: var(--ink); pointer-events: none; }
.job-rows + .actions { align-items: baseline; justify-content: end; gap: 6px 24px; border-top: 1px solid var(--line); }
.job-rows + .actions span { margin: 0; }
.job-rows + .actions span:first-child { margin-right: auto; }
.job-rows + .actions summary { padding: 4px 0; color: var(--soft); }
.job-rows + .actions details span { position: absolute; right: 0; bottom: 100%; padding: 10px; background: var(--card); border: 1px solid var(--line); }
@media (max-width: 1000px) {
  .with-states { display: block; padding-top: 10px; }
  .states { position: static; grid-template-columns: repeat(3, auto); }
  .states > a { flex-wrap: wrap; gap: 0 5px; padding: 6px; font-size: 13px; }
  .states span { margin: 0; font-size: 12px; }
  .states div { display: flex; gap: 12px; padding: 2px 6px 6px; }
}
@media (max-width: 640px) {
  .search { order: 2; flex: 1 0 100%; max-width: none; margin: 0 0 8px; }
  [type="search"] { font-size: 16px; }
  .filters .filter { grid-template-columns: repeat(2, minmax(0, 1fr)); }
}
@container (max-width: 800px) {
  .job-rows, .job-rows tbody { display: block; background: none; outline: 0; }
  .job-rows thead { display: none; }
  .job-rows tbody tr { position: relative; display: flex; flex-wrap: wrap; align-items: baseline; gap: 4px 12px;
    margin-bottom: 8px; padding: 10px 12px; background: var(--card); border: 1px solid var(--line); border-radius: 8px; }
  .job-rows tr td[class] { max-width: 100%; padding: 0; white-space: normal; }
  .job-rows td:empty { display: none; }
  .job-rows td:last-child { margin-left: auto; }
  .job-rows .choice { position: absolute; top: 10px; right: 12px; width: auto; }
  .choice + .about div:first-child { padding-right: 24px; }
  .gist, .gist .preview { display: block; }
  .gist .preview { white-space: nowrap; }
  .gist .error { display: -webkit-box; }
  .job-rows + .actions { display: grid; grid-auto-flow: column; justify-content: space-between; gap: 8px; padding: 6px 0; font-size: 12px; }
  .job-rows + .actions button { display: block; width: 100%; min-width: 88px; margin: 4px 0 0; }
}`;
