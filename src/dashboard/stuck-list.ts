import type { Stuck, StuckCase } from "../admin/report/stuck-work.js";
import { button } from "./button.js";
import { html, type Markup } from "./html.js";
import type { PageRequest } from "./page-request.js";
import { wordMarkup } from "./words.js";

const MOST_SHOWN = 12;

/** Lists what is stuck, and what a click would do about it. */
export function stuckList(request: PageRequest, stuck: readonly Stuck[]): Markup {
  const all = stuck.flatMap(({ cases }) => cases);
  const left = all.length - MOST_SHOWN;
  return html`<h2 id="stuck">Stuck</h2>
${all.length === 0 ? html`<p class="fine">Nothing is stuck.</p>` : html`<ul class="stuck" aria-labelledby="stuck">${all.slice(0, MOST_SHOWN).map((each) => item(request, each))}</ul>`}
${left > 0 && html`<p class="none">And ${left} more: <code>npx drizzle-queue doctor</code> lists them.</p>`}`;
}

function item(request: PageRequest, { isBad, why, remedy, offer }: StuckCase): Markup {
  const { mayAct } = request;
  const [whyText, remedyText] = [why, remedy].map((all) =>
    all.map((word) => wordMarkup(request, word)),
  );
  return html`<li${isBad && html` class="bad"`}><div><p>${whyText}</p>${(offer === undefined || mayAct) && html`<small>${remedyText}</small>`}</div>${mayAct && offer && form(offer)}</li>`;
}

function form({ field, value, actions }: NonNullable<StuckCase["offer"]>): Markup {
  const buttons = actions.map(
    ([action, text, label], nth) => html`${nth > 0 && " "}${button(action, text, label)}`,
  );
  return html`<form method="post"><input type="hidden" name="${field}" value="${value}">${buttons}</form>`;
}
