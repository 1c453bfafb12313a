/** Writes doc comments as Markdown. */
import type { Comment, CommentDisplayPart, CommentTag } from "typedoc";
import { type LinkContext, link } from "./links.js";

/** The labels of the rendered tags, in display order. */
const TAG_LABELS: Readonly<Record<string, string>> = {
  "@default": "**Default:**",
  "@returns": "**Returns:**",
  "@throws": "**Throws**",
  "@example": "",
};

/** The paragraphs and examples of a comment. */
export function commentBlocks(comment: Comment | undefined, site: LinkContext): readonly string[] {
  if (comment === undefined) return [];
  const summary = partsText(comment.summary, site).split(/\n{2,}/);
  const tags = Object.keys(TAG_LABELS)
    .flatMap((name) => comment.blockTags.filter(({ tag }) => tag === name))
    .map((tag) => tagText(tag, site));
  return [...summary.map(unwrapLines), ...tags].filter((block) => block !== "");
}

/** Renders a block tag. TypeDoc parses leading braces as a type, even in a default value. */
function tagText({ tag, content, typeAnnotation = "" }: CommentTag, site: LinkContext): string {
  const text = partsText(content, site);
  if (tag === "@example") return text;
  if (tag === "@default")
    return `${TAG_LABELS[tag]} ${valueAsCode(unwrapLines(joinText(typeAnnotation, text)))}`;
  const thrown = typeAnnotation === "" ? "" : link(typeAnnotation.slice(1, -1), site);
  return `${TAG_LABELS[tag]} ${unwrapLines(joinText(thrown, text))}`;
}

const joinText = (first: string, rest: string): string =>
  `${first}${/^[,;:]/.test(rest) ? "" : " "}${rest}`.trim();

/** Formats a default as code if it is a literal value rather than prose. */
const valueAsCode = (text: string): string =>
  text.replace(/^([\d_.]+$|\d+(_\d+)+|(true|false|null)\b|"[^"]*"|\{[^`]*\}|\[.*\])/, "`$1`");

const partsText = (parts: readonly CommentDisplayPart[], site: LinkContext): string =>
  parts
    .map(({ kind, text }) => {
      if (kind === "inline-tag") return link(text.trim(), site);
      return kind === "code" ? text : text.replaceAll(/docs\/(\w+\/([\w-]+\.md))/g, "[$2](../$1)");
    })
    .join("")
    .trim();

/** Joins a paragraph into one line, so that grep finds phrases. Lists, tables and code are kept. */
const unwrapLines = (text: string): string =>
  text.startsWith("```") ? text : text.replaceAll(/\n(?!- |\d\. |\|) */g, " ");
