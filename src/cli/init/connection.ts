/** Works out from which variables a new db takes its address. It never copies a password. */
import process from "node:process";
import { UsageError } from "../command.js";
import { optionalVariable, readProperty, requiredVariable, variablesIn } from "./expressions.js";
import { type KitConfig, toList } from "./kit-config.js";

interface ConnectionSources {
  readonly credentials: NonNullable<KitConfig["dbCredentials"]>;
  /** The normalized code of the Drizzle config. */
  readonly configCode: string;
  /** The normalized code of the modules in which the app connects. */
  readonly appCode: string;
}

export interface Connection {
  /** The code of `url`, or of `host` and the other parts. */
  readonly options: Readonly<Record<string, string>>;
  readonly urlVariable?: string;
}

const POSTGRES_URL = /^postgres(ql)?:\/\//;
const URL_NAME =
  /^(?!.*(REDIS|MONGO)).*(DATABASE|POSTGRES|PG|DB|NEON).*(URL|URI|DSN|CONNECTION_STRING)/;
const isSet = (name: string): boolean => Boolean(process.env[name]);

const urlVariablesIn = (code: string): string[] =>
  variablesIn(code).filter(
    (name) => POSTGRES_URL.test(process.env[name] ?? "") || URL_NAME.test(name),
  );

/** Returns the variable from which `code` takes its URL, unless there is any doubt. */
function findUrlVariable(code: string): string | undefined {
  const names = urlVariablesIn(code);
  if (names.length === 0 && code.includes("drizzle-orm/vercel-postgres")) return "POSTGRES_URL";
  return names.length === 1 ? names[0] : undefined;
}

/** Like `findUrlVariable`, but ignores an unset name whose value the app may build from parts. */
export function findExistingVariable(code: string): string | undefined {
  const name = findUrlVariable(code);
  if (name === undefined || isSet(name)) return name;
  return code.includes(`process.env.${name}`) && !/postgres(ql)?:/.test(code) ? name : undefined;
}

export const fromVariable = (urlVariable: string): Connection => ({
  options: { url: requiredVariable(urlVariable) },
  urlVariable,
});

/**
 * The app's variable wins over the config's, which may be for the role that owns the tables.
 *
 * @throws {UsageError} If it is unclear which variable applies in production.
 */
export function planConnection(sources: ConnectionSources): Connection {
  const own = readApp(sources.appCode);
  const ofConfig = readConfig(sources);
  if (own.length === 0) return "options" in ofConfig ? ofConfig : fromOnlyVariable(ofConfig);
  // If only the config's variable has a value here, either may be the one for production.
  const rivals = own.some(isSet) || "options" in ofConfig ? [] : ofConfig.filter(isSet);
  return fromOnlyVariable([...own, ...rivals]);
}

function fromOnlyVariable(names: readonly string[]): Connection {
  if (names.length > 1)
    throw new UsageError(
      `Which variable holds the worker's database URL? Found ${names.join(", ")}. Pass --url-variable <name>, naming one that leads to the primary database, not a replica, in every environment.`,
    );
  return fromVariable(names[0] ?? "DATABASE_URL");
}

const readApp = (code: string): readonly string[] =>
  urlVariablesIn(code).length > 0 ? alternativesIn(code) : toList(findUrlVariable(code));

/** Includes names such as PROD_URL, which have no value on this machine to go by. */
const alternativesIn = (code: string): string[] =>
  variablesIn(code).filter(
    (name) => (/UR[LI](_|$)/.test(name) && !isSet(name)) || urlVariablesIn(code).includes(name),
  );

/** Returns a connection in parts, or else the variables that may hold the URL. */
function readConfig(sources: ConnectionSources): Connection | string[] {
  const { credentials, configCode } = sources;
  const object = readProperty(configCode, "dbCredentials") ?? "";
  // Searches the credentials first, and then the rest of the file.
  const code = `${configCode.slice(Math.max(0, configCode.indexOf("dbCredentials")))}${configCode}`;
  if ("host" in credentials && !credentials.url) {
    const parts = readParts((key) => readProperty(code, key) ?? "", credentials);
    if (parts !== undefined) return parts;
  }
  const url = readProperty(code, "url") ?? object;
  const isOneVariable = /^[\w.]*env\.\w+( \S\S "[^"]*")?$/i.test(url);
  const names = isOneVariable ? variablesIn(url) : alternativesIn(url);
  return names.length > 0 ? names : (readTemplate(url) ?? findIndirectVariables(sources));
}

/** Finds the variables of a URL that the config gets from a function or another module. */
function findIndirectVariables({ credentials, configCode }: ConnectionSources): string[] {
  if (urlVariablesIn(configCode).length > 0) return alternativesIn(configCode);
  const address = (url = ""): string => url.replace(/\?.*/, "");
  return Object.keys(process.env).filter(
    (name) => credentials.url && address(process.env[name]) === address(credentials.url),
  );
}

const PART = String.raw`(?:\$\{[^}]*\}|[^:@/?$\x60])+`;
const URL_TEMPLATE = new RegExp(
  String.raw`\x60postgres(?:ql)?://(?<user>${PART})(?::(?<password>${PART}))?@(?<host>${PART})(?::(?<port>${PART}))?/(?<database>${PART})`,
);

function readTemplate(code: string): Connection | undefined {
  const parts = Object.entries(URL_TEMPLATE.exec(code)?.groups ?? {}).filter(([, text]) => text);
  const codes = Object.fromEntries(
    parts.map(([key, text]) => [key, /^\$\{(.*)\}$/.exec(text)?.[1] ?? `"${text}"`]),
  );
  return readParts((key) => codes[key] ?? "", codes);
}

const PART_NAMES: Readonly<Record<string, RegExp>> = {
  host: /HOST/,
  port: /PORT/,
  user: /(DB|PG|POSTGRES|DATABASE).*USER/,
  password: /PASS/,
  database: /(DB|DATABASE)(_?NAME)?$/,
};

function readParts(codeOf: (key: string) => string, values: object): Connection | undefined {
  const parts = Object.entries(PART_NAMES)
    .filter(([key]) => key in values)
    .map(([key, pattern]) => {
      const code = codeOf(key);
      const hasValue = (name: string): boolean =>
        pattern.test(name) && process.env[name] === String(Reflect.get(values, key));
      const [named] = code.startsWith('"') ? [] : variablesIn(code);
      return { key, code, name: named ?? Object.keys(process.env).find(hasValue) };
    });
  if (parts.every(({ name }) => name === undefined)) return undefined;
  const options = parts.map(({ key, code, name }) => {
    const text = formatPart(key, code, name);
    return [key, key === "port" ? `Number(${text})`.replace(/^Number\("(\d+)"\)$/, "$1") : text];
  });
  return { options: Object.fromEntries(options) };
}

/** Keeps a literal or a default, except a password, and a host, which is usually localhost. */
function formatPart(key: string, code: string, name: string | undefined): string {
  const written = /(?:^|\?\? |\|\| )("[\w-]+"|\d+)(?:$|[,)])/.exec(code)?.[1]?.replaceAll('"', "");
  const literal = written ?? (key === "port" ? "5432" : undefined);
  const variable = name ?? `PG${key.toUpperCase()}`;
  if (literal === undefined || ["host", "password"].includes(key))
    return requiredVariable(variable);
  return written && !name ? `"${literal}"` : `${optionalVariable(variable)} || "${literal}"`;
}
