import { expect, test } from "vitest";
import { markupToString } from "../../src/dashboard/ui/html.js";
import { button } from "../../src/dashboard/ui/widgets.js";

test.each([
  ["cancel", true],
  ["cancel:all", true],
  ["cancel-with-children", true],
  ["delete", true],
  ["free-key", true],
  ["requeue", false],
  ["pause-queue", false],
])("the button for %s looks dangerous: %s", (action, isDangerous) => {
  expect(markupToString(button(action, "Go")).includes('class="danger"')).toBe(isDangerous);
});
