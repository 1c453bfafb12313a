import { SCHEDULES_CSS } from "../definitions/style.js";
import { LIST_CSS } from "../jobs/list-style.js";
import { LIMITS_CSS } from "../limits/style.js";
import { ACTIVITY_CSS } from "../overview/activity-style.js";
import { OVERVIEW_CSS } from "../overview/style.js";
import { JOB_PAGE_CSS } from "../run/style.js";
import { WORKERS_CSS } from "../workers/style.js";

/** The style sheet of all pages. */
export const STYLE = `
:root {
  color-scheme: light dark;
  --paper: #fafaf9; --card: #fff; --ink: #1b1d20; --soft: #5f646c; --faint: #6f747c; --line: #e3e4e6; --tint: #f1f2f4; --chosen: #e9effc;
  --bar: #7d9ce0; --pale: #c9d5f2; --bar-ink: #3c5fb0; --link: #1f54c4; --good: #17723f; --warn: #8a5200; --bad: #b3261e; --amber: #d9952b;
}
@media (prefers-color-scheme: dark) {
  :root {
    --paper: #121315; --card: #191b1e; --ink: #e5e6e8; --soft: #9da2aa; --faint: #858a92; --line: #2c2f34; --tint: #22252a; --chosen: #1e2940;
    --bar: #5577c4; --pale: #33446b; --bar-ink: #93b0f2; --link: #8db1ff; --good: #63cf90; --warn: #e7b15a; --bad: #ff8f88; --amber: #e7b15a;
  }
}
* { box-sizing: border-box; }
body { margin: 0; background: var(--paper); color: var(--ink); font: 14px/1.45 system-ui, sans-serif; font-variant-numeric: tabular-nums; }
a { color: var(--link); text-decoration: none; }
a:hover, :is(p, small, td:has(> a + small), dd:not(.figures dd), .others) a:not(.button, .tag) { text-decoration: underline; }
:focus-visible { outline: 2px solid var(--link); outline-offset: 2px; }
small { color: var(--soft); font-size: 12px; font-weight: 400; }
time { white-space: nowrap; }
code, pre { font: 12.5px/1.5 ui-monospace, "SF Mono", Menlo, Consolas, monospace; }
h1, th, td, dd, code, pre, .error, p, .button { overflow-wrap: anywhere; }
h1, th, td, dd, code, pre, .error, a, bdi, small, time { unicode-bidi: isolate; }

.skip, .unseen { position: absolute; clip-path: inset(50%); white-space: nowrap; width: 1px; height: 1px; overflow: hidden; }
.skip:focus { clip-path: none; width: auto; height: auto; padding: 8px; background: var(--card); z-index: 1; }

header { display: flex; align-items: center; gap: 8px; background: var(--card); border-bottom: 1px solid var(--line); padding: 0 max(16px, 50vw - 680px); }
.app { display: flex; align-items: center; gap: 8px; max-width: 30%; margin: 0 16px 0 0; overflow-wrap: break-word; }
.app > * { min-width: 0; }
.app img { flex: none; }
.app .badge { color: var(--ink); background: var(--tint); border-color: var(--line); white-space: normal; }
header nav { display: flex; flex: none; flex-wrap: wrap; gap: 0 14px; margin-right: auto; }
header a { padding: 12px 0 10px; border-bottom: 2px solid transparent; color: var(--soft); white-space: nowrap; }
header a:hover { color: var(--ink); text-decoration: none; }
header a[aria-current] { color: var(--ink); border-color: var(--link); font-weight: 600; }
#zone { flex: none; max-width: 136px; font: inherit; color: var(--soft); background: var(--card); border: 0; padding: 4px 0; text-overflow: ellipsis; }
#live { white-space: nowrap; color: var(--soft); }
#live input { vertical-align: -2px; margin: 0; }
#live.lost { color: var(--bad); }
#not-live { position: sticky; top: 0; z-index: 2; height: 0; pointer-events: none; }
#not-live p { width: fit-content; margin: 0 auto; padding: 0 8px; border-radius: 0 0 6px 6px; background: var(--warn); color: var(--card); font-size: 12px; }
.kept:not(:empty)::after { content: " This part is not live. Reload to update it."; color: var(--soft); font-size: 12px; }

main { container-type: inline-size; max-width: 1152px; margin: 0 auto; padding: 20px 16px 48px; }
h1 { font-size: 20px; line-height: 1.3; margin: 0 0 14px; }
h1 small { font-size: 15px; }
h2 { font-size: 14px; margin: 28px 0 8px; }
p { margin: 0 0 12px; max-width: 75ch; }
.none { color: var(--soft); }
table + .none, ul + .none { margin-top: 8px; }
.notice { background: var(--tint); border-left: 3px solid var(--link); padding: 8px 12px; }
.result { display: flex; align-items: start; justify-content: space-between; gap: 12px; margin-bottom: 12px; }
.result p { margin: 0; }
.result a::after { content: "\\d7"; display: block; margin: -8px -12px; padding: 8px 12px; color: var(--ink); font-size: 18px; line-height: 20px; }
@media (scripting: none) { .result a { display: none; } }
form:has(:checked) .if-empty, form:not(:has(:checked)) .if-ticked { display: none; }
.remark { border-left: 3px solid var(--warn); padding-left: 10px; margin-bottom: 8px; }

.badge { display: inline-block; border: 1px solid; border-radius: 4px; padding: 0 6px;
  font-size: 12px; font-weight: 500; line-height: 18px; vertical-align: 2px; color: var(--soft); white-space: nowrap; }
.done { color: var(--good); } .failed, .bad { color: var(--bad); } .running { color: var(--link); } .paused { color: var(--warn); vertical-align: 0; }

dt { color: var(--soft); font-size: 12px; }
dd { margin: 0; }
dd time { display: inline-block; white-space: normal; }
.narrow { display: none; }

table { width: 100%; border-collapse: collapse; background: var(--card); outline: 1px solid var(--line); outline-offset: -1px; border-radius: 6px; }
th, td { padding: 7px 10px; text-align: left; vertical-align: top; }
thead th { color: var(--soft); font-size: 12px; font-weight: 500; }
tbody tr { border-top: 1px solid var(--line); }
tbody th { font-weight: 600; }
.end, :is(.queues, .numbers, .activity) :is(th, td):not(:first-child) { text-align: right; white-space: nowrap; }
.retrying { color: var(--warn); }
.zero { color: var(--faint); }
.error { display: -webkit-box; -webkit-box-orient: vertical; -webkit-line-clamp: 2; overflow: hidden; color: var(--soft); font-size: 12.5px; font-weight: 400; }
.reason { display: block; }
.choice { width: 34px; padding-right: 0; }
.choice input { margin: 2px 0 0; width: 16px; height: 16px; }

button, .button { font: inherit; font-size: 13px; color: var(--ink); background: var(--card); border: 1px solid var(--line); border-radius: 5px; padding: 4px 10px; cursor: pointer; }
button:hover, .button:hover { background: var(--tint); text-decoration: none; }
button.danger { color: var(--bad); background: var(--card); border-color: var(--bad); }
button.danger:is(:hover, [value=yes]) { color: var(--card); background: var(--bad); }
button:disabled { opacity: .5; cursor: default; }
td button { margin: -3px 0; padding: 2px 8px; }
.actions { display: flex; flex-wrap: wrap; gap: 8px; margin: 12px 0; }
.actions span { margin-right: 16px; color: var(--soft); }
.actions span button { margin-left: 4px; }
table + .actions { position: sticky; bottom: 0; margin: 0; padding: 10px 0; max-width: none; background: var(--paper); }
.tag { display: inline-block; border-radius: 4px; padding: 0 6px; background: var(--line); color: var(--ink); font-size: 12px; font-weight: 400; }
.filter { display: flex; flex-wrap: wrap; align-items: center; gap: 8px 14px; margin-bottom: 12px; color: var(--soft); }
.filter label { display: flex; align-items: center; gap: 6px; }
.filter input { font: inherit; color: var(--ink); background: var(--card); border: 1px solid var(--line); border-radius: 5px; padding: 4px 8px; width: 160px; }
.filter label input[name][type="checkbox"] { width: auto; align-self: center; }
.filter [name="runAt"] { width: 230px; }
.pager { display: flex; gap: 20px; margin-top: 12px; }

ul, ol { list-style: none; margin: 0; padding: 0; }
.definitions, .stuck, .figures, .large figure { background: var(--card); border: 1px solid var(--line); border-radius: 6px; }
:is(.definitions, .stuck) li + li { border-top: 1px solid var(--line); }
.definitions li { display: flex; align-items: start; gap: 12px; padding: 12px; }
.definitions div { display: grid; flex: 1; gap: 3px; overflow-wrap: anywhere; }
.definitions h2 { margin: 0; }
.json-form { max-width: 760px; overflow-wrap: anywhere; }
.json-form label { display: block; margin: 18px 0 2px; font-weight: 600; }
.json-form fieldset { margin: 18px 0 0; padding: 0; border: 0; }
.json-form legend { padding: 0; font-weight: 600; }
.json-form fieldset label { margin: 6px 0 0; font-weight: 400; }
.json-form textarea { display: block; width: 100%; margin-top: 8px; padding: 10px 12px; font: 13px/1.5 ui-monospace, "SF Mono", Menlo, Consolas, monospace;
  color: var(--ink); background: var(--card); border: 1px solid var(--faint); border-radius: 6px; resize: vertical; }
.json-form .rejected, .json-form [aria-invalid] { max-width: none; border-color: var(--bad); outline-color: var(--bad); }
.json-form .rejected a { text-decoration: underline; }
.json-form .actions { align-items: center; gap: 16px; margin-top: 18px; }
.json-form button { padding: 7px 18px; font-weight: 600; color: var(--card); background: var(--link); border-color: var(--link); }

.facts { display: grid; grid-template-columns: repeat(auto-fill, minmax(260px, 1fr)); gap: 10px 24px; margin: 16px 0 0; }
summary { cursor: pointer; }
pre { background: var(--tint); border-radius: 5px; padding: 10px 12px; margin: 8px 0 0; max-height: 480px; overflow: auto; white-space: pre-wrap; }

@media (max-width: 1199px) {
  header { flex-wrap: wrap; gap: 0 8px; padding-top: 10px; }
  .app { flex: 1; max-width: 100%; margin: 0; }
  header nav { order: 1; flex: 1 0 100%; padding: 4px 0; }
  header a { padding: 6px 0 4px; }
}
@media (max-width: 640px) {
  .wide { display: none; }
  #zone { max-width: 96px; }
  .json-form textarea { font-size: 16px; }
  .narrow { display: block; }
  th, td { padding: 7px 6px; }
  .actions span { margin-right: 0; }
  .facts { grid-template-columns: 1fr 1fr; gap: 10px 12px; }
  .facts dd { font-size: 13px; }
  .facts small { display: block; }
  .filter label { flex: 1 0 40%; flex-direction: column; align-items: stretch; gap: 2px; font-size: 12px; }
  .filter label input[name] { width: 100%; font-size: 16px; }
}
${OVERVIEW_CSS}${ACTIVITY_CSS}${WORKERS_CSS}${SCHEDULES_CSS}${JOB_PAGE_CSS}${LIST_CSS}${LIMITS_CSS}`;
