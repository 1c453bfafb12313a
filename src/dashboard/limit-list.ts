/** The holds and the changed limits on the overview, each with the button that undoes it. */
import type { StoredHold, StoredOverride } from "../admin/index.js";
import { holdText, overrideText, subjectText } from "../admin/report/features.js";
import { html, type Markup } from "./html.js";
import type { PageRequest } from "./request.js";
import { button } from "./widgets.js";

/** How many holds are shown, and how many changed limits. */
const SHOWN = 10;

/** Reads and lists them. False if there are none. */
export async function limitList({ admin, db, mayAct, now }: PageRequest): Promise<Markup | false> {
  const holds = await admin.listHolds(db, { limit: SHOWN + 1 });
  const overrides = await admin.listOverrides(db, { limit: SHOWN + 1 });
  const item = (of: StoredHold | StoredOverride, text: string, action: string, label: string) =>
    html`<li><div><p><bdi>${text}</bdi></p></div>${mayAct && html`<form method="post"><input type="hidden" name="name" value="${of.queue}">${of.limitKey !== null && html`<input type="hidden" name="key" value="${of.limitKey}">`}${button(action, label, `${label}: ${subjectText(of)}`)}</form>`}</li>`;
  const items = [
    ...holds.slice(0, SHOWN).map((hold) => item(hold, holdText(hold, now), "end-hold", "End hold")),
    ...overrides.slice(0, SHOWN).map((one) => item(one, overrideText(one), "reset-limit", "Reset")),
  ];
  const hasMore = Math.max(holds.length, overrides.length) > SHOWN;
  return (
    items.length > 0 &&
    html`<h2 id="limits">Holds and changed limits</h2>
<ul class="stuck" aria-labelledby="limits">${items}</ul>
${hasMore && html`<p class="none">And more: <code>npx drizzle-queue limits</code> lists them.</p>`}`
  );
}
