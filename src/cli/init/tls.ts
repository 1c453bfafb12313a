/**
 * Copies the app's TLS option as code, so that it still depends on the environment. Only known
 * forms are copied, which keeps keys and certificates out. Anything else becomes verified TLS.
 */
import process from "node:process";
import { type ConnectionSources, findUrlVariable } from "./connection.js";
import { optionalVariable, readProperty, requiredVariable } from "./expressions.js";

export interface Tls {
  /** An expression that both drivers accept. If it is falsy, the URL decides. */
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
const ADDS_TLS_TO_URL = /(?<!includes\(")\bssl(mode\b(?!=disable)|=true)/;

/** Prefers the option with which the app runs. Returns undefined if the URL alone decides. */
export function planTls(
  sources: ConnectionSources,
  urlVariable: string | undefined,
): Tls | undefined {
  const { appCode, configCode } = sources;
  const own = readOption(appCode);
  const ofConfig = readOption(configCode);
  // In postgres.js, the config's option would even override sslmode=verify-full.
  const mayWeaken = appCode !== "" && /rejectUnauthorized: (?!true)/.test(ofConfig ?? "");
  if (mayWeaken && own === "false" && connectsByUrlAlone(appCode)) return undefined;
  const options = [own, mayWeaken ? undefined : ofConfig].filter((code) => code !== "false");
  const [code] = options;
  if (code !== undefined) return { code, isCopied: true };
  return planVerifiedTls(sources, urlVariable, options.length > 0);
}

/** Options may come from another module, and serverless drivers always use TLS. */
const connectsByUrlAlone = (appCode: string): boolean =>
  findUrlVariable(appCode) !== undefined &&
  !/\.\.\.|Pool\(\w|postgres\(.*, \w+[.()]|neon|vercel/.test(appCode);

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
function readOption(code: string): string | undefined {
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
  if (option?.replaceAll(KNOWN_FORMS, "") !== "") return undefined;
  return option
    .replaceAll(/(?<=readFileSync\()process\.env\.(\w+)/g, requiredVariable("$1"))
    .replaceAll(/process\.env\.(\w+)(?=\.)/g, requiredVariable("$1"))
    .replaceAll(/process\.env\.(\w+)/g, optionalVariable("$1"));
}
