/**
 * Copies the app's TLS option as code, so that it still depends on the environment. Only known
 * forms are copied, which keeps keys and certificates out. Anything else becomes verified TLS.
 */
import process from "node:process";
import { type ConnectionSources, findUrlVariable } from "./connection.js";
import type { Driver } from "./db-module.js";
import { optionalVariable, readExpression, readProperty, requiredVariable } from "./expressions.js";

export interface Tls {
  /** An expression that the driver accepts. If it is falsy, the URL decides. */
  readonly code: string;
  readonly isCopied: boolean;
}

const VARIABLE = String.raw`process\.env\.\w+`;
const FILE = String.raw`readFileSync\((?:"[\w./ -]+"|${VARIABLE})(?:, "utf-?8")?\)(?:\.toString\(\))?`;
const KNOWN_FORMS = new RegExp(
  [
    String.raw`${VARIABLE}(?: [!=]==? "[\w-]*"|\??\.includes\("[\w.=-]+"\)|(?= \? | && ))`,
    `!${VARIABLE}`,
    `(?:ca|cert|key|passphrase|servername): (?:${FILE}|${VARIABLE})`,
    String.raw`\b(?:rejectUnauthorized:|true|false|undefined)`,
    String.raw`&&|\|\||[\s?:!(){},]`,
  ].join("|"),
  "g",
);
/** What drizzle-kit and postgres.js mean by "require". */
const UNVERIFIED = "{ rejectUnauthorized: false }";
const SETS_TLS = /[{,]\s*"?ssl"?\s*[:,}]|\.ssl = /g;
/** A spread in Drizzle's `schema` option cannot hold TLS settings. */
const SCHEMAS = /\bschema(:| =) \{[^{}]*\}/g;
const ADDS_TLS_TO_URL = /(?<!includes\(")\bssl(mode\b(?!=disable)|=true)/;

/** Prefers the option with which the app runs. Returns undefined if the URL alone decides. */
export function planTls(
  sources: ConnectionSources,
  urlVariable: string | undefined,
  driver: Driver,
): Tls | undefined {
  const { appCode, configCode } = sources;
  const own = readOption(appCode, driver);
  if (own === "false" && connectsByUrlAlone(appCode, urlVariable)) return undefined;
  const ofConfig = readOption(configCode);
  // In postgres.js, the config's option would even override sslmode=verify-full.
  const mayWeaken = appCode !== "" && /rejectUnauthorized: (?!true)/.test(ofConfig ?? "");
  const options = [own, mayWeaken ? undefined : ofConfig].filter((code) => code !== "false");
  const [code] = options;
  if (code !== undefined) return { code, isCopied: true };
  return planVerifiedTls(sources, urlVariable, options.length > 0);
}

/** Another module may add TLS to the options or the URL, and serverless drivers always use it. */
function connectsByUrlAlone(appCode: string, urlVariable: string | undefined): boolean {
  const url =
    readProperty(appCode, "connectionString") ??
    readExpression(appCode, /\bpostgres\(|\bconnection: \{[^{}]*\burl: /) ??
    readProperty(appCode, "connection") ??
    readExpression(appCode, /\bdrizzle\(/);
  return (
    findUrlVariable(appCode) === urlVariable &&
    new RegExp(String.raw`^[\w.]*(\(")?${urlVariable}("\))?( (\?\?|\|\|) "[^"]*")?$`).test(
      url ?? "",
    ) &&
    !/Pool\(\s*\w|postgres\([^,;]*,\s*\w|\.\.\.|neon|vercel/.test(appCode.replaceAll(SCHEMAS, ""))
  );
}

function planVerifiedTls(
  { configCode, credentials }: ConnectionSources,
  urlVariable: string | undefined,
  hasOption: boolean,
): Tls | undefined {
  const isInUrl = ADDS_TLS_TO_URL.test(credentials.url ?? "");
  const isOn =
    Boolean(credentials.ssl) || (isInUrl && credentials.url !== process.env[urlVariable ?? ""]);
  if (isOn) return { code: "true", isCopied: false };
  // Imported credentials may turn TLS on elsewhere.
  const isImported = "ssl" in credentials && !configCode.match(SETS_TLS);
  if (!hasOption && !isImported) return undefined;
  return { code: `${optionalVariable("NODE_ENV")} !== "development"`, isCopied: false };
}

/** Returns "false" if the code sets no TLS, and undefined if its setting cannot be copied. */
function readOption(code: string, driver?: Driver): string | undefined {
  const count = code.match(SETS_TLS)?.length ?? 0;
  if (count === 0) return ADDS_TLS_TO_URL.test(code) ? undefined : "false";
  // As in `...(isDevelopment && { ssl })`, the condition may be outside the property.
  const isConditional = /(\?|&&| :|\bif \(.*\) \{[^{}]*) ?\{[^{}]*\bssl\b/.test(code);
  if (count > 1 || isConditional) return undefined;
  const option = readProperty(code, "ssl")
    // A wrapper may give other variables a default or another type.
    ?.replaceAll(/[\w.]*\b(NODE_ENV|[A-Z_]+_(?:URL|CA|CERT))\b/g, "process.env.$1")
    .replaceAll(/\bfs\.|\brequire: true,? /g, "")
    .replaceAll("void 0", "undefined")
    .replaceAll(/(?<!= |\()"require"/g, UNVERIFIED)
    .replaceAll(/(?<!= |\()"verify-full"/g, "true");
  if (!isCopyable(option, driver)) return undefined;
  return option
    .replaceAll(/(?<=readFileSync\()process\.env\.(\w+)/g, requiredVariable("$1"))
    .replaceAll(/process\.env\.(\w+)(?=\.)/g, requiredVariable("$1"))
    .replaceAll(/process\.env\.(\w+)/g, optionalVariable("$1"));
}

function isCopyable(option: string | undefined, driver: Driver | undefined): option is string {
  // node-postgres has no optional TLS.
  const allowedRest = driver === "postgres" ? /^("allow"|"prefer")*$/ : /^$/;
  return option !== undefined && allowedRest.test(option.replaceAll(KNOWN_FORMS, ""));
}
