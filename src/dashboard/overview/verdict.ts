/** The top of the overview: what is wrong, with causes and remedies. */
import { describeIncident, describeJobSet } from "../../admin/alarms/describe.js";
import {
  type Action,
  applyByCause,
  type ByCause,
  compareUrgency,
  type Incident,
} from "../../admin/alarms/incident.js";
import { pluralize } from "../../feature-admin/format.js";
import type { Facts } from "../../operator/seen/facts.js";
import { seenInput } from "../actions/seen.js";
import type { PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { button, hiddenInput, renderSentence } from "../ui/widgets.js";

/** Further incidents are folded, to keep the queues on the first screen. */
const MAX_INCIDENTS_SHOWN = 3;
/** Every problem is listed, however many there are. */
const MAX_NOTES_LISTED = 20;

export function renderVerdict(request: PageRequest, all: readonly Incident[]): Markup {
  if (all.length === 0) return html`<h2 id="stuck" class="fine">Nothing is stuck.</h2>`;
  // Repeats come last, so that many incidents of one cause do not push another into the fold.
  const rank = (incident: Incident): number =>
    all.filter(({ cause }) => cause === incident.cause).indexOf(incident);
  const ranks = new Map(all.map((incident) => [incident, rank(incident)]));
  const varied = all.toSorted(
    (a, b) => compareUrgency(a, b) || Number(ranks.get(a)) - Number(ranks.get(b)),
  );
  const problems = varied.filter(({ isAlarm }) => isAlarm);
  const notes = varied.filter(({ isAlarm }) => !isAlarm);
  const listed = varied.slice(0, problems.length + MAX_NOTES_LISTED);
  const headline = [
    problems.length > 0 && html`<span class="bad">${pluralize(problems.length, "problem")}</span>`,
    problems.length > 0 && notes.length > 0 && ", ",
    notes.length > 0 && `${pluralize(notes.length, "thing")} to watch`,
  ];
  const list = (incidents: readonly Incident[]): Markup =>
    html`<ul class="stuck" aria-labelledby="stuck">${incidents.map((each) => renderIncident(request, each))}</ul>`;
  const omitted = all.length - listed.length;
  const fold = html`<details id="more-stuck"><summary>${all.length - MAX_INCIDENTS_SHOWN} more</summary>${list(listed.slice(MAX_INCIDENTS_SHOWN))}
${omitted > 0 && html`<p class="none">And ${omitted} more.</p>`}</details>`;
  return html`<h2 id="stuck">${headline}</h2>${list(listed.slice(0, MAX_INCIDENTS_SHOWN))}${all.length > MAX_INCIDENTS_SHOWN && fold}`;
}

/** The label of each command that is a button. Its form's action has the command's name. */
const BUTTONS: Partial<Record<Action["command"], string>> = {
  requeue: "Requeue",
  skip: "Skip",
  "run-now": "Run now",
  "resume-queue": "Resume",
  "resume-jobs": "Resume",
  "clear-throttle": "Clear throttle",
  "pause-schedule": "Pause",
};

const noButton = (): undefined => undefined;

/** What a button must find unchanged. Without it, the operator acts on the job's own page. */
const SEEN_FACTS: ByCause<Facts | undefined> = {
  paused: ({ since }) => ({ pausedAt: since }),
  unfinished: ({ pausedAt }) => pausedAt && { pausedAt },
  held: ({ until }) => ({ until }),
  schedule_overdue: () => ({ pausedAt: null }),
  key_held: ({ key }) => key && { holdsKey: true, startedAt: key.head.startedAt },
  // The form of a slow key has `retryOnly`, which leaves alone a job that has moved on.
  blocked: () => ({}),
  unserved: noButton,
  limited: noButton,
  due: noButton,
  lost: noButton,
  unreadable: noButton,
  late: noButton,
  hung: noButton,
  cut_off: noButton,
  failing: noButton,
  crashing: noButton,
  schedule_failed: noButton,
  user_schedule: noButton,
  hidden: noButton,
};

function renderIncident(request: PageRequest, incident: Incident): Markup {
  const { mayAct, now } = request;
  const { isAlarm, jobs, actions } = incident;
  const { fact, advice } = describeIncident(incident, now);
  const seen = applyByCause(SEEN_FACTS, incident, now);
  const buttons = actions.filter(({ command }) => seen && command in BUTTONS);
  const links = [
    ...jobs.map((set) => link(toListUrl(request, set.filter), describeJobSet(set, incident))),
    ...actions.map((action) => renderLink(request, action)),
  ];
  return html`<li${isAlarm && html` class="bad"`}><div><p>${renderSentence(request, fact)}</p>
<small>${(buttons.length === 0 || mayAct) && advice}${links}</small></div>
${mayAct && seen && buttons[0] && renderForm(buttons[0], buttons, seen)}</li>`;
}

const link = (href: string, text: string): Markup => html` <a href="${href}">View ${text}</a>.`;

const toListUrl = ({ paths }: PageRequest, filter: object): string =>
  paths.listUrl(
    Object.fromEntries(Object.entries(filter).map(([key, value]) => [key, `${value}`])),
  );

/** The other commands are buttons, or are offered on the page of the job or schedule. */
function renderLink(request: PageRequest, { command, target, options = {} }: Action): HtmlValue {
  const { paths } = request;
  if (command === "job") return link(paths.to({ page: "job", id: Number(target) }), "the job");
  if (command === "jobs")
    return link(toListUrl(request, options), `${options["status"] ?? "recent"} jobs`);
  if (command === "set-limit") return link(paths.to({ page: "limits" }), "limits");
  const isSchedules = command === "schedules" || command === "user-schedules";
  return isSchedules && link(paths.to({ page: "schedules" }), "schedules");
}

/** The buttons of an incident all have the same target. */
function renderForm(
  { command, target, options }: Action,
  actions: readonly Action[],
  seen: Facts,
): Markup {
  const isJob = typeof target === "number";
  const key = options?.["limitKey"];
  const label = isJob ? `job ${target}` : [key, target].filter(Boolean).join(" in ");
  const buttons = actions.map(({ command: action }, index) => {
    const text = String(BUTTONS[action]);
    return html`${index > 0 && " "}${button(action, text, `${text} ${label}`)}`;
  });
  return html`<form method="post">${hiddenInput(isJob ? "job" : "name", String(target))}${seenInput(seen)}\
${typeof key === "string" && hiddenInput("key", key)}${command === "run-now" && hiddenInput("retryOnly", "1")}${buttons}</form>`;
}
