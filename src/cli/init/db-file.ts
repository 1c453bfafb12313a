/** Writes the worker's own `db`, for an app that exports none that a worker can use. */
import { posix } from "node:path";
import process from "node:process";
import { UsageError } from "../command.js";
import { normalizeCode } from "../loader/analyze.js";
import { readCode, SOURCE_EXTENSION, type Sources } from "./app-files.js";
import { isV1 } from "./app-package.js";
import type { CodeStyle } from "./code-style.js";
import { type Connection, fromVariable, planConnection } from "./connection.js";
import { DRIZZLE_ADAPTERS, type Driver, findConnectingCode } from "./db-module.js";
import type { KitConfig } from "./kit-config.js";
import { copyDeclarations, readRelationsOption } from "./relations.js";
import { listSchemaFiles } from "./schema-file.js";
import { planTls, type Tls } from "./tls.js";

export interface DbFileRequest {
  readonly path: string;
  readonly driver: Driver;
  readonly sources: Sources;
  readonly style: CodeStyle;
  readonly config: KitConfig;
  readonly configFile: string;
  /** The variable that the user has chosen. */
  readonly urlVariable: string | undefined;
}

export interface DbFile {
  readonly code: string;
  readonly notes: readonly string[];
  readonly urlVariable: string | undefined;
}

/** @throws {UsageError} If the config does not describe a connection to a server. */
export async function planDbFile(request: DbFileRequest): Promise<DbFile> {
  const { path, sources, config, configFile } = request;
  if (config.driver !== undefined)
    throw new UsageError(
      `Found no db for the worker, and cannot write one for the driver "${config.driver}" of ${configFile}. Pass --db <file>, naming a module with: export const db = drizzle(…)`,
    );
  const modules = new Map<string, string>();
  for (const [file, code] of findConnectingCode(sources))
    modules.set(file, await normalizeCode(code));
  const appCode = [...modules.values()].join("");
  const start = configFile.endsWith(".json") ? "export default " : "";
  const configCode = await normalizeCode(start + readCode(configFile));
  const found = { credentials: config.dbCredentials ?? {}, configCode, appCode };
  const connection = request.urlVariable
    ? fromVariable(request.urlVariable)
    : planConnection(found);
  const tls = planTls(found, connection.urlVariable, request.driver);
  const schema = isV1("drizzle-orm")
    ? importRelations(request, modules)
    : importSchema(request, appCode);
  return {
    code: formatFile(request, { ...connection, schema, tls }, appCode),
    notes: [...describeVariables(connection), ...describeTls(tls, path), ...(schema.notes ?? [])],
    urlVariable: connection.urlVariable,
  };
}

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

function describeTls(tls: Tls | undefined, path: string): string[] {
  if (tls === undefined)
    return ["It has no ssl option, so it uses TLS only if your variables ask for it."];
  if (!tls.isCopied)
    return [
      `Warning: your TLS settings could not be copied, so it requires a verified certificate${tls.code === "true" ? "" : ", except in development"}. Check ssl in ${path}.`,
    ];
  const isUnverified = /rejectUnauthorized: false|"allow"|"prefer"/.test(tls.code);
  return [
    `It has your ssl option${isUnverified ? ", which accepts an unverified certificate" : ""}.`,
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
  request: DbFileRequest,
  { options, schema, tls }: Connection & { schema: SchemaCode; tls: Tls | undefined },
  appCode: string,
): string {
  const { driver, style } = request;
  const imports = [
    ...(tls?.code.includes("readFileSync") ? ['import { readFileSync } from "node:fs";'] : []),
    `import { drizzle } from "drizzle-orm/${DRIZZLE_ADAPTERS[driver]}";`,
    ...schema.imports,
  ];
  const connection = [
    ...Object.entries(options).map(
      ([key, code]) => `${key === "url" && driver === "pg" ? "connectionString" : key}: ${code}`,
    ),
    // In postgres.js, a false `ssl` would override the URL's sslmode.
    tls && "...(ssl ? { ssl } : {})",
    driver === "postgres" && appCode.includes("prepare: false") && "prepare: false",
  ];
  const code = `// The database of the worker. Wrappers, loggers and pool options of the app do not apply here.
${imports.join("\n")}

function requireEnv(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(\`\${name} is not set\`);
  return value;
}
${tls ? `\nconst ssl = ${tls.code};\n` : ""}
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
    : code.replaceAll(/\((\w+): ([\w.]+)\)(: string)?/g, "(/** @type {$2} */ $1)");

interface SchemaCode {
  readonly imports: readonly string[];
  readonly options: readonly (string | false | undefined)[];
  readonly notes?: readonly string[];
}

/** Drizzle 1.0 takes relations instead of the schema, and its tables have their own casing. */
function importRelations({ sources, style, path }: DbFileRequest, modules: Sources): SchemaCode {
  for (const [file, code] of modules) {
    const value = readRelationsOption(code);
    const imports = value && copyDeclarations(value, { file, code, folder: posix.dirname(path) });
    if (!imports) continue;
    const notes = /defineRelations/.test(value + imports.join())
      ? [
          `It has a copy of the relations in ${file}. Move them to a module of their own, so that both files can import them.`,
        ]
      : [];
    return { imports, options: [value === "relations" ? value : `relations: ${value}`], notes };
  }
  // The option may reach `drizzle()` through a parameter or a framework.
  const imports = [...sources].flatMap(([file, code]) => {
    const name = /export const (\w+)[^=;]*=\s*defineRelations\b/.exec(code)?.[1];
    const clause = name === "relations" ? name : `${name} as relations`;
    return name ? `import { ${clause} } from "${style.specifier(posix.dirname(path), file)}";` : [];
  });
  if (imports.length === 1) return { imports, options: ["relations"] };
  const hasRelations = imports.length > 0 || [...modules.values()].some(readRelationsOption);
  const warning = `Warning: your relations could not be copied. Pass them to drizzle() in ${path}, or db.query will be empty.`;
  return { imports: [], options: [], notes: hasRelations ? [warning] : [] };
}

function importSchema(
  { sources, config, style, path }: DbFileRequest,
  appCode: string,
): SchemaCode {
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
