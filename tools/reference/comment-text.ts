/** Writes doc comments as Markdown. */
import type { Comment, CommentDisplayPart, CommentTag } from "typedoc";

/** Gives a name as code, with a link if the reference has a heading for it. */
export type Link = (name: string) => string;

const BLOCK_LABELS: Readonly<Record<string, string>> = {
  "@returns": "Returns",
  "@throws": "Throws",
  "@default": "Default:",
};

/** The paragraphs and examples of a comment. */
export function commentBlocks(comment: Comment | undefined, link: Link): readonly string[] {
  if (comment === undefined) return [];
  const summary = partsText(comment.summary, link).split(/\n{2,}/);
  const tags = comment.blockTags.map((tag) => tagText(tag, link));
  return [...summary.map(unwrapped), ...tags].filter((block) => block !== "");
}

function tagText({ tag, content, typeAnnotation }: CommentTag, link: Link): string {
  const text = partsText(content, link);
  if (tag === "@example") return text;
  const label = BLOCK_LABELS[tag];
  if (label === undefined) return "";
  const thrown = typeAnnotation === undefined ? "" : `${link(typeAnnotation.slice(1, -1))} `;
  return `**${label}** ${thrown}${unwrapped(tag === "@default" ? valueAsCode(text) : text)}`;
}

/** A default may be a value or a phrase. */
const valueAsCode = (text: string): string =>
  text.replace(/^([\d_.]+(?=,|$)|true$|false$|null$|"[^"]*"|\{.*\}|\[.*\]|\w+\(.*\)$)/s, "`$1`");

const partsText = (parts: readonly CommentDisplayPart[], link: Link): string =>
  parts
    .map(({ kind, text }) => (kind === "inline-tag" ? link(text.trim()) : text))
    .join("")
    .trim();

/** A paragraph in one line, so that a search finds a phrase. Lists and code keep their lines. */
const unwrapped = (text: string): string =>
  text.startsWith("```") ? text : text.replaceAll(/\n(?!- |\d\. |\|) */g, " ");
