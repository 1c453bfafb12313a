import { readdirSync, readFileSync } from "node:fs";
import { join, posix } from "node:path";
import { fileURLToPath } from "node:url";

/** The project root, with a trailing slash. */
export const projectFolder = fileURLToPath(new URL("../../", import.meta.url));

/** A page of the manual. */
export interface Page {
  /** Relative to the project, with slashes. */
  readonly path: string;
  readonly text: string;
}

/** A fenced code block in a Markdown page. */
export interface CodeBlock {
  readonly page: string;
  readonly language: string;
  /** The 1-based line number of the block's first line of code. */
  readonly line: number;
  readonly code: string;
}

/** Reads the Markdown pages of the root, docs, tests, tools and example apps, except docs/api. */
export function readPages(): readonly Page[] {
  const subfolders = ["tools", "examples/apps"].flatMap(foldersIn);
  const docs = ["", "guide", "reference", "contributing", "contributing/adr"].map(
    (name) => `docs/${name}`,
  );
  const folders = [".", ...docs, "test", "test/guarantees", ...subfolders];
  return folders.flatMap(pagesIn).sort().map(readPage);
}

/** The pages that `npm run docs:api` writes. */
export const readReference = (): readonly Page[] => pagesIn("docs/api").map(readPage);

const foldersIn = (parent: string): readonly string[] =>
  readdirSync(join(projectFolder, parent), { withFileTypes: true })
    .filter((entry) => entry.isDirectory())
    .map(({ name }) => posix.join(parent, name));

const pagesIn = (folder: string): readonly string[] =>
  readdirSync(join(projectFolder, folder))
    .filter((name) => name.endsWith(".md"))
    .map((name) => posix.join(folder, name));

export function readPage(path: string): Page {
  return { path, text: readFileSync(join(projectFolder, path), "utf8") };
}

/**
 * Whether a file is in the npm package. npm always includes README.md, LICENSE and package.json.
 */
export function isShipped(path: string): boolean {
  const { files } = JSON.parse(readPage("package.json").text) as { readonly files: string[] };
  const matches = (pattern: string): boolean =>
    new RegExp(`^${pattern.replaceAll(".", "\\.").replaceAll("*", "[^/]*")}(/|$)`).test(path);
  const isExcluded = files.some((pattern) => pattern.startsWith("!") && matches(pattern.slice(1)));
  return !isExcluded && [...files, "README.md", "LICENSE", "package.json"].some(matches);
}

export function codeBlocks({ path, text }: Page): readonly CodeBlock[] {
  return [...text.matchAll(/^```(\w*)[^\n]*\n([\s\S]*?)^```$/gm)].map((match) => ({
    page: path,
    language: match[1] ?? "",
    line: text.slice(0, match.index).split("\n").length + 1,
    code: match[2] ?? "",
  }));
}

/** Whether a block shows another library's code, which peer-examples.release.test.ts compiles. */
export const isPeerExample = ({ code }: CodeBlock): boolean => code.startsWith("// Before: ");

export const stripCodeBlocks = ({ text }: Page): string =>
  text.replaceAll(/^```[\s\S]*?^```$/gm, "");

/** Strips code blocks and inline code, which may contain text that resembles a link. */
const stripCode = (page: Page): string => stripCodeBlocks(page).replaceAll(/`[^`\n]*`/g, "");

/** Returns the targets of a page's links and images. */
export const extractLinks = (page: Page): readonly string[] =>
  [...stripCode(page).matchAll(/\]\(([^)\s]+)\)| (?:src|srcset|href)="([^"]+)"/g)].map(
    ([, target, attribute]) => target ?? attribute ?? "",
  );

/** Parses the first Markdown table that has all of `columns` into one object per row. */
export function tableRows(
  { path, text }: Page,
  columns: readonly string[],
): readonly Readonly<Record<string, string>>[] {
  const lines = text.split("\n");
  const start = lines.findIndex((line) => {
    const cells = splitTableRow(line);
    return columns.every((column) => cells.includes(column));
  });
  if (start < 0) throw new Error(`${path} has no table with the columns ${columns.join(", ")}.`);
  const header = splitTableRow(lines[start] ?? "");
  const rows: Readonly<Record<string, string>>[] = [];
  for (const line of lines.slice(start + 2)) {
    if (!line.startsWith("|")) break;
    const cells = splitTableRow(line);
    rows.push(Object.fromEntries(header.map((column, index) => [column, cells[index] ?? ""])));
  }
  return rows;
}

const splitTableRow = (line: string): readonly string[] =>
  line.startsWith("|")
    ? line
        .split("|")
        .slice(1, -1)
        .map((cell) => cell.trim())
    : [];

export const extractInlineCode = (cell: string): readonly string[] =>
  [...cell.matchAll(/`([^`]+)`/g)].map(([, code]) => code ?? "");
