import { checkText, invalidOption, isObject } from "../options/option-checks.js";

/** Classes of errors, each by the name under which its errors are stored. */
export type ErrorClasses = Readonly<Record<string, abstract new (...given: never[]) => unknown>>;

/** @throws {QueueError} `INVALID_OPTION` when a name or a class is not valid. */
export function checkErrorClasses(classes: ErrorClasses = {}): ErrorClasses {
  const of = "createQueue(): errorClasses";
  if (!isObject(classes) || Array.isArray(classes))
    throw invalidOption(of, "an object of classes, such as { CardDeclined }", classes);
  for (const [name, given] of Object.entries(classes)) {
    checkText(`${of}.${name}`, name);
    if (typeof given !== "function" || !given.prototype)
      throw invalidOption(`${of}.${name}`, "a class", given);
  }
  return Object.freeze({ ...classes });
}
