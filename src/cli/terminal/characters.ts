/** Which characters a terminal may be sent, and how many columns they take. */

/** From Hebrew and Arabic through the Indic scripts to Myanmar, and then Khmer and Mongolian. */
const JOINING_SCRIPT = String.raw`(?=[\p{L}\p{M}])[\u0590-\u109F\u1780-\u18AF]`;
const PICTOGRAPH = String.raw`\p{Extended_Pictographic}[\uFE0F\p{Emoji_Modifier}]?`;
/** The flag of a region, such as Scotland. A longer run of tags could hide a text. */
const TAGGED_FLAG = String.raw`\u{1F3F4}[\u{E0030}-\u{E0039}\u{E0061}-\u{E007A}]{3,6}\u{E007F}`;

/**
 * Captures the invisible characters that are part of a word or an emoji, and matches all other
 * controls. Elsewhere, as in a Latin word, a joiner would only make two names look the same.
 */
const CONTROLS = new RegExp(
  String.raw`(${TAGGED_FLAG}|(?<=${JOINING_SCRIPT})[\u200C-\u200D]|[\u200C-\u200D](?=${JOINING_SCRIPT})|(?<=${PICTOGRAPH})\u200D(?=${PICTOGRAPH}))|[^\P{C}\n]`,
  "gu",
);

export const replaceControls = (text: string): string =>
  text.replaceAll(CONTROLS, (_, kept?: string) => kept ?? "\uFFFD");

/** An emoji, however many characters it has, or a Chinese, Japanese or Korean character. */
const DOUBLE_WIDTH = new RegExp(
  String.raw`\p{RI}{2}|(?:\p{Emoji}[\uFE0F\p{Emoji_Modifier}]|\p{Emoji_Presentation})(?:\u200D${PICTOGRAPH})*|(?!\p{Mn})[\u1100-\u115F\u2E80-\uA4CF\uAC00-\uD7A3\uF900-\uFAFF\uFF01-\uFF60\uFFE0-\uFFE6\u{20000}-\u{3FFFD}]`,
  "gu",
);
/** Accents, variation selectors, joiners, tags, and the parts of a decomposed Korean syllable. */
const ZERO_WIDTH = /[\p{Mn}\p{Me}\p{Cf}\u1160-\u11FF]/gu;

/** The number of columns that a terminal gives to printable text. */
export const displayWidth = (text: string): number =>
  Array.from(text.replaceAll(DOUBLE_WIDTH, "  ").replaceAll(ZERO_WIDTH, "")).length;

/** Shortens text to `width` columns, without splitting an emoji or a letter from its accents. */
export function truncate(text: string, width: number): string {
  if (displayWidth(text) <= width) return text;
  let used = 0;
  for (const { segment, index } of new Intl.Segmenter().segment(text)) {
    used += displayWidth(segment);
    if (used >= width) return `${text.slice(0, index)}…`;
  }
  return text;
}
