/** HTML templates that escape every interpolated string. */
import { sanitizeText } from "../../operator/text/format.js";

const TRUSTED_HTML_KEY = Symbol("markup");

/** Trusted HTML. Only this module can create it, so everything else in a page is escaped. */
export interface Markup {
  readonly [TRUSTED_HTML_KEY]: string;
}

/**
 * A value interpolated into a template. Strings are escaped; false, null and undefined are omitted.
 */
export type HtmlValue = string | number | Markup | readonly HtmlValue[] | false | null | undefined;

/**
 * Template tag that escapes every string. Attribute values must be quoted.
 *
 * Bidirectional control characters are replaced, except in attribute values, which a form must
 * submit unchanged.
 */
export const html = (strings: TemplateStringsArray, ...values: readonly HtmlValue[]): Markup => ({
  [TRUSTED_HTML_KEY]: String.raw(
    { raw: strings },
    ...values.map((value, index) => renderValue(value, strings[index]?.endsWith('="') === true)),
  ),
});

/** Inserts a constant of this library without escaping, such as a style sheet. */
export const rawHtml = (constant: string): Markup => ({ [TRUSTED_HTML_KEY]: constant });

/** Escapes text without replacing any of it. Browsers drop the first line break in a textarea. */
export const textareaContent = (text: string): Markup => rawHtml(`\n${escape(text)}`);

export const markupToString = (markup: Markup): string => markup[TRUSTED_HTML_KEY];

function renderValue(value: HtmlValue, isAttributeValue: boolean): string {
  if (value === false || value === null || value === undefined) return "";
  if (typeof value === "string") return escape(isAttributeValue ? value : sanitizeText(value));
  if (typeof value === "number") return String(value);
  if (TRUSTED_HTML_KEY in value) return value[TRUSTED_HTML_KEY];
  return value.map((each) => renderValue(each, isAttributeValue)).join("");
}

const HTML_ENTITIES: Readonly<Record<string, string>> = {
  "&": "&amp;",
  "<": "&lt;",
  ">": "&gt;",
  '"': "&quot;",
  "'": "&#39;",
  // NUL is invalid in HTML, and browsers handle it inconsistently.
  "\0": "\uFFFD",
};

const escape = (text: string): string =>
  text.replaceAll(/[&<>"'\0]/g, (character) => HTML_ENTITIES[character] ?? "");
