/** Writes the worker's own `db`, for an app that exports none that a worker can use. */
import { posix } from "node:path";
import process from "node:process";
import { UsageError } from "../command.js";
import { normalizeCode } from "../loader/analyze.js";
import { readCode, SOURCE_EXTENSION } from "./app-files.js";
import { isV1 } from "./app-package.js";
import type { CodeStyle } from "./code-style.js";
import { type Connection, fromVariable, planConnection } from "./connection.js";
import { DRIZZLE_ADAPTERS, type Driver, findConnectingCode } from "./db-module.js";
import { planRelationsStep, planTlsStep, readAppFiles } from "./manual-steps.js";
import type { Project } from "./next-step.js";
import { listSchemaFiles } from "./schema-file.js";

export interface DbFileRequest extends Project {
  readonly path: string;
  readonly driver: Driver;
  readonly style: CodeStyle;
  /** The variable that the user has chosen. */
  readonly urlVariable: string | undefined;
}

export interface DbFile {
  readonly code: string;
  readonly notes: readonly string[];
  /** The lines that tell the user how to finish the file. It throws them until then. */
  readonly todo: readonly string[];
  readonly urlVariable: string | undefined;
}

/** @throws {UsageError} If the config does not describe a connection to a server. */
export async function planDbFile(request: DbFileRequest): Promise<DbFile> {
  const { path, sources, config, configFile } = request;
  if (config.driver !== undefined)
    throw new UsageError(
      `Found no db for the worker, and cannot write one for the driver "${config.driver}" of ${configFile}. Pass --db <file>, naming a module with: export const db = drizzle(…)`,
    );
  const modules = [...findConnectingCode(sources).values()];
  const appCode = (await Promise.all(modules.map(normalizeCode))).join("");
  const start = configFile.endsWith(".json") ? "export default " : "";
  const configCode = await normalizeCode(start + readCode(configFile));
  const found = { credentials: config.dbCredentials ?? {}, configCode, appCode };
  const connection = request.urlVariable
    ? fromVariable(request.urlVariable)
    : planConnection(found);
  const { options, urlVariable } = connection;
  const files = await readAppFiles(sources, configFile);
  const tlsStep = planTlsStep(files, request.driver);
  const relationsStep = planRelationsStep(files, listSchemaFiles(sources, config));
  const steps = [tlsStep, relationsStep].flatMap((step) => step ?? []);
  const isUnprepared = [...files.values()].some((code) => /\bprepare"?:\s*false/.test(code));
  const code = formatFile(request, { options, isUnprepared }, importSchema(request, appCode));
  const todo = formatSteps(path, steps);
  const notes = describeVariables(connection);
  if (!tlsStep)
    notes.push("It has no ssl option, so it uses TLS only if your variables ask for it.");
  return { code: code + formatThrow(todo), notes, todo, urlVariable };
}

const formatSteps = (path: string, steps: readonly string[]): string[] =>
  steps.length === 0
    ? []
    : [
        `The worker cannot start until you finish the drizzle() call in ${path}:`,
        ...steps.map((step) => `- ${step}`),
        "Then delete the throw at the end of the file. init only searched for words such as ssl and relations, so if those files are about something else, just delete the throw.",
      ];

/** It ends the file, so that no code is unreachable, and deleting it leaves nothing unused. */
const formatThrow = (lines: readonly string[]): string =>
  lines.length === 0
    ? ""
    : `\nthrow new Error(\`${lines.join("\n").replaceAll(/[\\`]|\$\{/g, "\\$&")}\`);\n`;

function describeVariables({ options }: Connection): string[] {
  const code = Object.values(options).join();
  const names = code.match(/(?<=[([]")\w+/g) ?? [];
  const unset = names.filter((name) => code.includes(`("${name}")`) && !process.env[name]);
  return [
    `It takes the connection from ${names.join(", ")}.`,
    ...(unset.length > 0
      ? [`Set ${unset.join(", ")} in .env or in your shell before you run dev.`]
      : []),
  ];
}

const formatProperties = (
  properties: readonly (string | false | undefined)[],
  indent: string,
): string => properties.flatMap((property) => (property ? `${indent}${property},` : [])).join("\n");

/** Some versions of Drizzle type `$client` as a union that has no "connect" event. */
const POOL_LISTENER = `
// Without both listeners, a lost connection would crash the process.
const pool: NodeJS.EventEmitter = db.$client;
pool.on("error", (error: Error) => console.error(error.message));
pool.on("connect", (client: NodeJS.EventEmitter) => client.on("error", () => undefined));
`;

function formatFile(
  { driver, style }: DbFileRequest,
  { options, isUnprepared }: Connection & { readonly isUnprepared: boolean },
  schema: SchemaCode,
): string {
  const imports = [
    `import { drizzle } from "drizzle-orm/${DRIZZLE_ADAPTERS[driver]}";`,
    ...schema.imports,
  ];
  const connection = [
    ...Object.entries(options).map(
      ([key, code]) => `${key === "url" && driver === "pg" ? "connectionString" : key}: ${code}`,
    ),
    driver === "postgres" && isUnprepared && "prepare: false",
  ];
  const code = `// The database of the worker. Wrappers, loggers and pool options of the app do not apply here.
${imports.join("\n")}

function requireEnv(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(\`\${name} is not set\`);
  return value;
}

export const db = drizzle({
  connection: {
${formatProperties(connection, "    ")}
${formatProperties(["}", ...schema.options], "  ")}
});
${driver === "pg" ? POOL_LISTENER : ""}`;
  return forExtension(code, style.extension);
}

const forExtension = (code: string, extension: string): string =>
  extension.endsWith("ts")
    ? code
    : code
        .replaceAll(/\((\w+): ([\w.]+)\)(: string)?/g, "(/** @type {$2} */ $1)")
        .replace(/const (\w+): ([\w.]+)/, "/** @type {$2} */\nconst $1");

interface SchemaCode {
  readonly imports: readonly string[];
  readonly options: readonly (string | false | undefined)[];
}

function importSchema(
  { sources, config, style, path }: DbFileRequest,
  appCode: string,
): SchemaCode {
  // Drizzle 1.0 takes relations instead of the schema, and its tables have their own casing.
  if (isV1("drizzle-orm")) return { imports: [], options: [] };
  const all = listSchemaFiles(sources, config).filter((file) =>
    /\bexports?\b/.test(sources.get(file) ?? ""),
  );
  const reExported = all.flatMap((file) =>
    [...(sources.get(file) ?? "").matchAll(/export \* from ["'](\.[^"']+)/g)].map(([, to = ""]) =>
      posix.join(file, "..", to).replace(SOURCE_EXTENSION, ""),
    ),
  );
  const files = all.filter((file) => !reExported.includes(file.replace(SOURCE_EXTENSION, "")));
  const names = files.length === 1 ? ["schema"] : nameImports(files);
  const casing = config.casing ?? /\bcasing: "(\w+)"/.exec(appCode)?.[1];
  const merged = `schema: {\n${formatProperties(
    names.map((name) => `...${name}`),
    "    ",
  )}\n  }`;
  return {
    imports: files.map(
      (file, index) =>
        `import * as ${names[index]} from "${style.specifier(posix.dirname(path), file)}";`,
    ),
    options: [files.length > 1 ? merged : names[0], casing && `casing: "${casing}"`],
  };
}

/** Names `auth-schema.ts` and `auth/schema.ts` alike `authSchema`, and numbers the duplicates. */
const nameImports = (files: readonly string[]): string[] =>
  files
    .map((file) => posix.basename(file.replace(/\W?(schema|index)?(\.\w+)+$/i, "")))
    .map((name) =>
      name
        .replace(/^[^a-z]+/i, "")
        .replaceAll(/[\W_]+(\w?)/g, (_, next: string) => next.toUpperCase()),
    )
    .map(
      (name, index, all) => `${name || "app"}Schema${all.indexOf(name) === index ? "" : index + 1}`,
    );
