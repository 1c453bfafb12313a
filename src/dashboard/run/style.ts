/** The styles of a job's page, and of the page that confirms an action. */

export const JOB_PAGE_CSS = `
.job-head { display: flex; flex-wrap: wrap; align-items: start; column-gap: 16px; }
.job-head h1 { flex: 1 1 auto; }
.job-head .remark { order: 1; flex: 0 0 100%; max-width: none; }
.job-head .actions { margin: 0 0 12px; }
.asks { font-size: 13px; }
.asks > summary { width: fit-content; padding: 5px 0; color: var(--link); }
.asks .actions { margin: 8px 0; }
#reschedule { order: 2; flex-basis: 100%; }
.facts.chief { display: flex; flex-wrap: wrap; gap: 8px 36px; margin: 4px 0 18px; }

.run { --ok: #2f9e68; --now: #3b76ef; --no: #dc4a41; --hm: #d28a12; --idle: #a9b0bd; background: var(--card); border: 1px solid var(--line); border-radius: 8px; overflow: hidden; }
@media (prefers-color-scheme: dark) { .run { --ok: #3fb57c; --now: #5b93ff; --no: #f0655c; --hm: #e0a23c; --idle: #596170; } }
.is-done { --tone: var(--ok); --sign: url(done); }
.is-failed { --tone: var(--no); --sign: url(failed); }
.is-caught { --tone: var(--hm); --sign: url(caught); }
.is-running { --tone: var(--now); --sign: url(running); }
.is-waiting { --tone: var(--idle); --sign: url(waiting); }
.is-over { --tone: var(--idle); --sign: url(over); }
.fold { --tone: var(--soft); --sign: url(fold); }

.line { display: grid; grid-template-columns: minmax(0, 330px) 64px minmax(45%, 1fr); align-items: center; column-gap: 16px; padding: 0 20px 0 12px; }
.track { grid-column: -2; display: block; width: 100%; height: 30px; overflow: visible; }
.axis { border-bottom: 1px solid var(--line); }
.axis h2 { margin: 0; font-size: 12px; font-weight: 500; color: var(--soft); }
.axis text { fill: var(--soft); font-size: 11px; text-anchor: middle; }
.lines { position: relative; padding-top: 4px; }
.lines > ol { position: relative; }
.grid { position: absolute; inset: 0; grid-template-rows: 100%; }
.grid .track { height: 100%; }
.grid .tick { fill: var(--line); opacity: .6; }
.grid .cut { fill: url(#hatch); stroke: var(--line); }
#hatch path { stroke: var(--line); stroke-width: 3; }

.what { --indent: 18px; position: relative; padding: 3px 0 3px calc(var(--indent) + 22px); overflow-wrap: anywhere; }
.what > :first-child { margin-right: 3px; unicode-bidi: isolate; }
.what::before { content: ""; position: absolute; left: var(--indent); top: calc(50% - 7.5px); width: 15px; height: 15px; background: var(--tone); mask: var(--sign) center / contain no-repeat; }
.is-waiting > .what::before, .is-waiting > summary .what::before { background: var(--soft); }
summary .what::after { content: ""; position: absolute; left: 2px; top: calc(50% - 3px); width: 5px; height: 5px; border: solid var(--faint); border-width: 0 1.5px 1.5px 0; rotate: -45deg; }
[open] > summary .what::after { rotate: 45deg; top: calc(50% - 4px); }
.took { color: var(--soft); font-size: 12px; text-align: right; white-space: nowrap; }
.lines > ol rect { fill: var(--tone); stroke: var(--tone); stroke-width: 2; stroke-linejoin: round; }
.lines > ol rect.is-waiting { stroke-width: 0; }
.lines line { stroke: var(--idle); stroke-dasharray: 2 3; }
.whole .what { --indent: 0px; }
.whole rect, .fold rect { opacity: .4; }
.children rect.is-waiting { opacity: .5; }
summary.line { list-style: none; outline-offset: -2px; }
summary.line::-webkit-details-marker { display: none; }
summary.line:hover, .children .line:hover { background: color-mix(in srgb, var(--ink) 5%, transparent); }
:is(.is-failed, .is-running) > summary { background: color-mix(in srgb, var(--tone) 10%, transparent); box-shadow: inset 3px 0 var(--tone); font-weight: 600; }
.is-failed > summary small, .is-failed > .what > small { color: var(--bad); }
.is-caught > summary small { color: var(--warn); }
.is-running > summary small, .is-running:not(.whole) > .what > small { color: var(--link); }
.whole .what > small { color: var(--soft); }
.run .took { font-weight: 400; }
@media (prefers-reduced-motion: no-preference) {
  .is-running > .what::before, .is-running > summary .what::before { animation: turn 1.2s linear infinite; }
}
@keyframes turn { to { rotate: 1turn; } }

.children { font-size: 13px; }
.children .what { --indent: 40px; padding-block: 0; }
.children .track { margin: -2px 0; }
.why { grid-column: 1 / -1; padding: 0 0 4px 62px; color: var(--bad); font: 12px/1.4 ui-monospace, "SF Mono", Menlo, Consolas, monospace; overflow-wrap: anywhere; unicode-bidi: isolate; }
.others { padding: 3px 12px 3px 74px; color: var(--soft); font-size: 12px; }
.unfolded { position: relative; padding: 8px 20px 10px 52px; background: var(--card); display: grid; grid-template-columns: minmax(0, 1fr); gap: 8px; }
.of-jobs > .unfolded { padding-block: 2px; background: none; }
.unfolded :is(p, pre, h3, form) { margin: 0; max-width: none; }
.unfolded h3 { margin-bottom: -4px; font-size: 12px; font-weight: 500; color: var(--soft); }
.unfolded pre { max-height: 280px; }
.when { color: var(--soft); font-size: 12px; }
.thrown { padding: 8px 12px; border-radius: 6px; background: color-mix(in srgb, var(--no) 7%, var(--card)); }
.thrown code { color: var(--bad); white-space: pre-wrap; }
.thrown pre { padding: 6px 0 0; max-height: 130px; background: none; color: var(--soft); font-size: 12px; }
.frames > summary { width: fit-content; padding-top: 6px; color: var(--soft); font-size: 12px; }
.frames pre { max-height: 280px; }
.log { max-height: 360px; overflow: auto; padding: 8px 12px; border-radius: 5px; background: var(--tint); font: 12.5px/1.6 ui-monospace, "SF Mono", Menlo, Consolas, monospace; }
.log li { display: flex; gap: 12px; }
.log time { color: var(--soft); }
.log b { flex: 0 0 5ch; color: var(--soft); font-weight: 400; }
.log span { white-space: pre-wrap; overflow-wrap: anywhere; unicode-bidi: isolate; }
.log .tag { font-family: system-ui, sans-serif; }
.log .log-warn b { color: var(--warn); } .log .log-error b { color: var(--bad); }
.run + .none { margin: 8px 0 0; font-size: 12px; }
.part-of-job { margin-top: 20px; }
.part-of-job h2 { display: inline; }
.part-of-job .log { margin-top: 8px; }

.sentence { display: block; margin-bottom: 6px; overflow-wrap: anywhere; }
.confirm table { margin-bottom: 14px; }
.confirm thead th, .confirm [data-label="Jobs"] { white-space: nowrap; }
.confirm tbody th { width: 38%; font-weight: 400; }
.confirm tbody :is(tr:first-child, [data-kind="relatives"]) > * { font-weight: 600; }
.confirm [data-kind^="with_"] { background: var(--tint); }
.confirm th button { margin: -3px 0 -3px 8px; padding: 2px 8px; }
.confirm .decision { display: flex; align-items: center; gap: 16px; margin-top: 18px; }
.confirm .decision button { padding: 7px 18px; font-weight: 600; }
.confirm .decision button:not(.danger) { color: var(--card); background: var(--link); border-color: var(--link); }

@media (max-width: 1100px) { .axis .tick:nth-child(odd) { display: none; } }
@media (max-width: 640px) {
  .confirm thead, .confirm td:empty { display: none; }
  .confirm tr { display: flex; flex-wrap: wrap; gap: 4px 16px; padding: 10px 12px; }
  .confirm tbody th { width: 100%; padding: 0; font-weight: 600; }
  .confirm th button { display: block; margin: 4px 0; padding: 4px 10px; font-weight: 400; }
  .confirm td { padding: 0; }
  .confirm td::before { content: attr(data-label) " "; color: var(--soft); font-size: 12px; font-weight: 400; }
  .job-head h1 { flex-basis: 100%; }
  .facts.chief { gap: 8px 20px; }
  .line { grid-template-columns: minmax(0, 1fr) auto; column-gap: 8px; padding: 5px 12px 0 8px; }
  .track { grid-column: 1 / -1; width: calc(100% - 18px); margin: -6px 0 -4px 18px; }
  .children .track { margin: -6px 0 -4px 18px; }
  .axis { padding-bottom: 4px; }
  .grid .tick { display: none; }
  .grid { padding-top: 0; opacity: .6; }
  .children .what { --indent: 30px; }
  .why { padding-left: 30px; }
  .others { padding-left: 38px; }
  .unfolded { padding: 8px 12px 10px 26px; }
  .log li { display: block; }
}
@media (forced-colors: active) { .what::before { background: CanvasText; forced-color-adjust: none; } }
`;
