/** An action that sets a state acts on what its page showed, or says that it has done nothing. */
import { afterAll, beforeEach, expect, test } from "vitest";
import { openFixture } from "../support/fixture.js";
import { browse, hiddenFields } from "./fixture.js";
import { listStateActions, queue, resetState, type StateAction } from "./state-actions.js";

const fixture = await openFixture();
beforeEach(() => resetState(fixture));
afterAll(() => fixture.close());
const browser = browse(fixture, { queue, allow: ["set-limit", "reschedule"] });

/** Returns the fields of the page's last form with this action. */
async function fillIn({ path, action, typed }: StateAction): Promise<Record<string, string>> {
  const page = await browser.get(path);
  const button = `value="${action}"`;
  const body = page.body.slice(page.body.lastIndexOf("<form", page.body.lastIndexOf(button)));
  return { ...hiddenFields({ ...page, body }, button), ...typed, action };
}

const readState = () =>
  Promise.all(
    ["jobs", "controls", "limits", "schedules", "user_schedules"].map((table) =>
      fixture.rows(`select to_json(t)::text from queue_${table} as t order by 1`),
    ),
  );

async function expectRefusal(path: string, form: Record<string, string>): Promise<void> {
  const before = await readState();
  const { status, text } = await browser.post(path, form);
  expect(text).toContain("Nothing was done. Since you opened the page");
  expect([status, await readState()]).toEqual([409, before]);
}

test.for(listStateActions(fixture))(
  "$action of $title acts on the state that was shown, however often it has acted before",
  async (each) => {
    await each.arrange();
    const first = await fillIn(each);
    await browser.post(each.path, first);
    await expectRefusal(each.path, first);

    // "Back" shows the present state, but keeps the form's token.
    await each.arrange();
    await browser.post(each.path, { ...(await fillIn(each)), once: String(first["once"]) });
    expect(await each.hasActed()).toBe(true);

    await each.arrange();
    const stale = await fillIn(each);
    await each.interfere();
    await expectRefusal(each.path, stale);
  },
);
