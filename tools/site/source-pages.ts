/** Turns linked files that are not Markdown into pages, so that no link needs a repository host. */
import { posix } from "node:path";
import { readPage } from "../../test/docs/pages.js";
import { filesIn, isFolder, isMarkdown, pageLink, sitePaths, sourcePageName } from "./contents.js";

/** A VitePress dynamic route. */
interface SourcePage {
  readonly params: { readonly file: string };
  readonly content: string;
}

export const sourcePages = (): readonly SourcePage[] =>
  sitePaths()
    .filter((path) => !isMarkdown(path))
    .map((path) => ({
      params: { file: sourcePageName(path) },
      content: `# \`${path}\`\n\n${isFolder(path) ? folderListing(path) : codeBlock(path)}\n`,
    }));

const folderListing = (folder: string): string =>
  filesIn(folder)
    .map((path) => `- [\`${posix.relative(folder, path)}\`](${pageLink(path)})`)
    .join("\n");

function codeBlock(path: string): string {
  const language = /\.(tsx?|js|json|sql|ya?ml|html|css|sh)$/.exec(path)?.[1] ?? "text";
  // Longer than any fence that the file itself is likely to contain.
  const fence = "`".repeat(8);
  return `${fence}${language}\n${readPage(path).text.trimEnd()}\n${fence}`;
}
