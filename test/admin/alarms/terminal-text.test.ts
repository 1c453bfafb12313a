import { expect, test } from "vitest";
import { toPlainText } from "../../../src/admin/alarms/terminal-text.js";

test.for([
  ["k0", '"k0"'],
  ['tenant:"acme2":k0', '"k0" (tenant acme2)'],
] as const)("the stored key %s is printed as %s", ([text, printed]) => {
  expect(toPlainText([{ kind: "name", text }], new Date())).toBe(printed);
});
