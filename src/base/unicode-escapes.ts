/** Writes each UTF-16 code unit as JSON may: "→" becomes `\u2192`. */
export const toUnicodeEscapes = (text: string): string =>
  text.replaceAll(/[^]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`);
