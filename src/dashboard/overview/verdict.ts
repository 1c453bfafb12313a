/** The top of the overview: what is wrong, with causes and remedies. */
import type { StuckWorkIssue } from "../../admin/report/stuck-work.js";
import { formatCommand, pluralize } from "../../admin-shared/format.js";
import type { PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { button, hiddenInput, renderTextSegment } from "../ui/widgets.js";

/** Further issues are folded, to keep the queues on the first screen. */
const MAX_ISSUES_SHOWN = 3;
/** Every problem is listed, however many there are. */
const MAX_NOTES_LISTED = 20;

export function renderVerdict(request: PageRequest, all: readonly StuckWorkIssue[]): Markup {
  if (all.length === 0) return html`<h2 id="stuck" class="fine">Nothing is stuck.</h2>`;
  // Repeats come last, so that many issues of one kind do not push another into the fold.
  const rank = (issue: StuckWorkIssue): number =>
    all.filter(({ check }) => check === issue.check).indexOf(issue);
  const ranks = new Map(all.map((issue) => [issue, rank(issue)]));
  const varied = all.toSorted((a, b) => Number(ranks.get(a)) - Number(ranks.get(b)));
  const problems = varied.filter(({ isProblem }) => isProblem);
  const notes = varied.filter(({ isProblem }) => !isProblem);
  const listed = [...problems, ...notes.slice(0, MAX_NOTES_LISTED)];
  const headline = [
    problems.length > 0 && html`<span class="bad">${pluralize(problems.length, "problem")}</span>`,
    problems.length > 0 && notes.length > 0 && ", ",
    notes.length > 0 && `${pluralize(notes.length, "thing")} to watch`,
  ];
  const list = (issues: readonly StuckWorkIssue[]): Markup =>
    html`<ul class="stuck" aria-labelledby="stuck">${issues.map((each) => renderIssue(request, each))}</ul>`;
  const omitted = all.length - listed.length;
  const fold = html`<details id="more-stuck"><summary>${all.length - MAX_ISSUES_SHOWN} more</summary>${list(listed.slice(MAX_ISSUES_SHOWN))}
${omitted > 0 && html`<p class="none">And ${omitted} more: <code>${formatCommand("doctor", request.tables)}</code> lists them.</p>`}</details>`;
  return html`<h2 id="stuck">${headline}</h2>${list(listed.slice(0, MAX_ISSUES_SHOWN))}${all.length > MAX_ISSUES_SHOWN && fold}`;
}

function renderIssue(request: PageRequest, issue: StuckWorkIssue): Markup {
  const { mayAct, paths } = request;
  const { isProblem, description, remedy, suggestion } = issue;
  const whyText = description.map((segment) => renderTextSegment(request, segment));
  const remedyText = remedy.map((segment) => renderTextSegment(request, segment));
  const isLimited = remedy.some((each) => typeof each === "string" && each.includes("set-limit"));
  const limitsLink = isLimited && html` <a href="${paths.to({ page: "limits" })}">View limits</a>.`;
  return html`<li${isProblem && html` class="bad"`}><div><p>${whyText}</p>
${(suggestion === undefined || mayAct) && html`<small>${remedyText}${limitsLink}</small>`}</div>
${mayAct && suggestion && suggestedFixForm(suggestion)}</li>`;
}

function suggestedFixForm(suggestion: NonNullable<StuckWorkIssue["suggestion"]>): Markup {
  const { field, value, actions } = suggestion;
  const buttons = actions.map(
    ([action, text, label], index) => html`${index > 0 && " "}${button(action, text, label)}`,
  );
  const retryOnly =
    actions.some(([action]) => action === "run-now") && hiddenInput("retryOnly", "1");
  return html`<form method="post">${hiddenInput(field, String(value))}${retryOnly}${buttons}</form>`;
}
