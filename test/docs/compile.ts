import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import ts from "typescript";
import { codeBlocks, isPeerExample, type Page, projectFolder } from "./pages.js";

/** A piece of TypeScript from a page or a doc comment. */
export interface Snippet {
  /** The source location for failure messages, such as "docs/reference/errors.md:21". */
  readonly at: string;
  /** A virtual folder shared by all snippets of a page. */
  readonly folder: string;
  /** A first line such as `// name.ts` sets the snippet's file name. */
  readonly code: string;
}

/** A file on disk, to compile together with snippets. */
interface SourceFile {
  readonly at: string;
  readonly path: string;
}

/** Returns a page's TypeScript blocks, except those of other libraries. */
export const extractSnippets = (page: Page): readonly Snippet[] =>
  codeBlocks(page)
    .filter((block) => block.language === "ts" && !isPeerExample(block))
    .map(({ line, code }) => ({
      at: `${page.path}:${line}`,
      folder: page.path.replaceAll(/\W/g, "-"),
      code,
    }));

/** A block that begins with `// saas/…` or `// examples/…` is only a part of an example's file. */
export const isExcerpt = ({ code }: Snippet): boolean => /^\/\/ (saas|examples)\//.test(code);

const fixtures = join(projectFolder, "test/docs/fixtures");

/** Files that a snippet may import although its page does not show them. */
export const SHARED_FILES: Readonly<Record<string, string>> = {
  "db.ts": 'export { db } from "../app.js";',
  "jobs.ts": 'export { jobs } from "../app.js";',
  "queue.ts": 'export { db, queue } from "../app.js";',
  "schema.ts":
    'export { accounts, embeddings, products, reportFiles, reports, trials, users } from "../app.js";',
};

/** Type-checks snippets (by default in strict mode), and returns the errors with their locations. */
export function typeErrors(
  snippets: readonly Snippet[],
  { strict = true, sources = [] }: { strict?: boolean; sources?: readonly SourceFile[] } = {},
): readonly string[] {
  const files = toVirtualFiles(snippets);
  for (const { at, path } of sources) files.set(path, { text: readFileSync(path, "utf8"), at });
  const program = createVirtualProgram(files, strict);
  return [...files].flatMap(([path, { at }]) => {
    const source = program.getSourceFile(path);
    const diagnostics = [
      ...program.getSyntacticDiagnostics(source),
      ...program.getSemanticDiagnostics(source),
    ];
    return diagnostics.map(({ messageText, start }) => {
      const line = (source?.getLineAndCharacterOfPosition(start ?? 0).line ?? 0) + 1;
      return `${at}, line ${line} of it: ${ts.flattenDiagnosticMessageText(messageText, "\n")}`;
    });
  });
}

/** Places the snippets and the shared files in their folders, and returns them by path. */
function toVirtualFiles(
  snippets: readonly Snippet[],
): Map<string, { readonly text: string; readonly at: string }> {
  const files = new Map<string, { readonly text: string; readonly at: string }>();
  for (const [index, { at, folder, code }] of snippets.entries()) {
    const inFolder = (name: string): string => join(fixtures, folder, name);
    for (const [name, text] of Object.entries(SHARED_FILES)) {
      if (!files.has(inFolder(name))) files.set(inFolder(name), { text, at: `shared ${name}` });
    }
    const path = inFolder(parseFileName(code) ?? `snippet-${index}.ts`);
    if (files.get(path)?.at.startsWith("shared") === false) {
      throw new Error(`${at}: the page shows ${path} twice.`);
    }
    files.set(path, { text: asModule(code), at });
  }
  return files;
}

/** Reads the file name from a code block's leading comment, such as `// schema.ts`. */
export const parseFileName = (code: string): string | undefined =>
  /^\/\/ ([\w./-]+\.ts)\b/.exec(code)?.[1];

/** Wraps a snippet without imports or exports in an async function, so it can await and return. */
function asModule(code: string): string {
  if (/^(import|export)\b/m.test(code)) return code;
  return `export async function example() { ${code}\n}`;
}

function createVirtualProgram(
  files: ReadonlyMap<string, { readonly text: string }>,
  strict: boolean,
): ts.Program {
  const options: ts.CompilerOptions = {
    ...projectPathMappings(),
    target: ts.ScriptTarget.ES2023,
    module: ts.ModuleKind.NodeNext,
    jsx: ts.JsxEmit.ReactJSX,
    types: ["node"],
    strict,
    noUncheckedIndexedAccess: strict,
    exactOptionalPropertyTypes: strict,
    skipLibCheck: true,
    noEmit: true,
  };
  const host = ts.createCompilerHost(options);
  const [readFile, fileExists, directoryExists] = [
    host.readFile,
    host.fileExists,
    host.directoryExists?.bind(host),
  ];
  const folders = new Set([...files.keys()].map((path) => dirname(path)));
  host.readFile = (path) => files.get(path)?.text ?? readFile(path);
  host.fileExists = (path) => files.has(path) || fileExists(path);
  host.directoryExists = (path) => folders.has(path) || (directoryExists?.(path) ?? true);
  host.getSourceFile = (path, languageVersion) => {
    const text = host.readFile(path);
    return text === undefined ? undefined : ts.createSourceFile(path, text, languageVersion);
  };
  const ambient = ["globals.ts", "next-cache.d.ts", "sentry.d.ts"].map((name) =>
    join(fixtures, name),
  );
  return ts.createProgram([...ambient, ...files.keys()], options, host);
}

/** The path mappings of the package's entry points, from tsconfig.json. They obey `FROZEN_RELEASE`. */
function projectPathMappings(): ts.CompilerOptions {
  const read = ts.readConfigFile(join(projectFolder, "tsconfig.json"), ts.sys.readFile);
  const { paths } = (read.config as { compilerOptions: { paths: Record<string, string[]> } })
    .compilerOptions;
  const { FROZEN_RELEASE } = process.env;
  const toTypes = (file: string): string =>
    FROZEN_RELEASE
      ? file.replace(/src\/(.*)\.ts$/, `node_modules/drizzle-queue-${FROZEN_RELEASE}/dist/$1.d.ts`)
      : file;
  return {
    paths: Object.fromEntries(
      Object.entries(paths).map(([entryPoint, [file]]) => [
        entryPoint,
        [join(projectFolder, toTypes(file ?? ""))],
      ]),
    ),
  };
}
