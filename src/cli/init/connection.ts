/** Works out from which variables a new db takes its address. It never copies a password. */
import process from "node:process";
import { UsageError } from "../command.js";
import { optionalVariable, readProperty, requiredVariable, variablesIn } from "./expressions.js";
import type { KitConfig } from "./kit-config.js";

export interface ConnectionSources {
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
export function findUrlVariable(code: string): string | undefined {
  const names = urlVariablesIn(code);
  if (names.length === 0 && code.includes("drizzle-orm/vercel-postgres")) return "POSTGRES_URL";
  return names.length === 1 ? names[0] : undefined;
}

export const fromVariable = (urlVariable: string): Connection => ({
  options: { url: requiredVariable(urlVariable) },
  urlVariable,
});

/** Stands for code that chooses between variables in a way that cannot be copied. */
const UNCLEAR: Connection = { options: {} };

/**
 * The app's variable wins over the config's, which may be for the role that owns the tables.
 *
 * @throws {UsageError} If it is unclear which variable applies in production.
 */
export function planConnection(sources: ConnectionSources): Connection {
  const fromConfig = readConfig(sources);
  const connection = readApp(sources.appCode, fromConfig?.urlVariable) ?? fromConfig;
  if (connection === UNCLEAR)
    throw new UsageError(
      "Your code chooses between several database URLs, and init cannot copy that choice. Pass --url-variable <name>, naming a variable that holds the worker's URL in every environment.",
    );
  return connection ?? fromVariable("DATABASE_URL");
}

function readApp(code: string, configVariable = ""): Connection | undefined {
  const choice = code
    .split(/[;,{}]| = /)
    .find(
      (part) =>
        /\?\? |\|\| | \? /.test(part) &&
        !/\bif \(/.test(part) &&
        urlVariablesIn(part).length > 0 &&
        alternativesIn(part).length > 1,
    );
  if (choice !== undefined) return readUrl(choice);
  const own = findUrlVariable(code);
  if (own === undefined) return undefined;
  return !isSet(own) && isSet(configVariable)
    ? fromChain([own, configVariable])
    : fromVariable(own);
}

/** Includes names such as PROD_URL, which have no value on this machine to go by. */
const alternativesIn = (code: string): string[] =>
  variablesIn(code).filter(
    (name) => /UR[LI](_|$)/.test(name) || urlVariablesIn(code).includes(name),
  );

const fromChain = (names: readonly string[]): Connection => ({
  options: {
    url: names
      .map((name) => (name === names.at(-1) ? requiredVariable(name) : optionalVariable(name)))
      .join(" || "),
  },
});

function readConfig(sources: ConnectionSources): Connection | undefined {
  const { credentials, configCode } = sources;
  const object = readProperty(configCode, "dbCredentials") ?? "";
  // Searches the credentials first, and then the rest of the file.
  const code = `${configCode.slice(Math.max(0, configCode.indexOf("dbCredentials")))}${configCode}`;
  if ("host" in credentials && !credentials.url) {
    const parts = readParts((key) => readProperty(code, key) ?? "", credentials);
    if (parts !== undefined) return parts;
  }
  const url = readProperty(code, "url") ?? object;
  return readUrl(url) ?? readTemplate(url) ?? findByValue(sources);
}

function readUrl(code: string): Connection | undefined {
  const isOneVariable = /^[\w.]*env\.\w+( \S\S "[^"]*")?$/i.test(code);
  const names = isOneVariable ? variablesIn(code) : alternativesIn(code);
  const [first, second] = names;
  if (first === undefined) return undefined;
  if (second === undefined) return fromVariable(first);
  if (/\?\?|\|\|/.test(code) && !/ \? |&&/.test(code)) return fromChain(names);
  return readCondition(code, names);
}

function readCondition(code: string, names: readonly string[]): Connection {
  const [first, second] = names;
  const condition = /\.(\w+) ([!=]== "\w+")\)? \? /.exec(code);
  if (condition && names.length === 2 && !/!(?!=)|&&/.test(code)) {
    const test = `${optionalVariable(condition[1] ?? "")} ${condition[2]}`;
    return { options: { url: `requireEnv(${test} ? "${first}" : "${second}")` } };
  }
  return UNCLEAR;
}

/** Finds the variable of a URL that the config gets from a function or another module. */
function findByValue({ credentials, configCode }: ConnectionSources): Connection | undefined {
  const address = (url = ""): string => url.replace(/\?.*/, "");
  const names = Object.keys(process.env).filter(
    (name) => credentials.url && address(process.env[name]) === address(credentials.url),
  );
  const name = findUrlVariable(configCode) ?? names.sort((a, b) => a.length - b.length)[0];
  return name === undefined ? undefined : fromVariable(name);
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
