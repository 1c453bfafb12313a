/** Recognises env files and credential files, by their names and by their contents. */
import { readFileSync, statSync } from "node:fs";
import { relative, sep } from "node:path";
import type { Variable } from "../project/environment.js";
import { isCode, isInstalled } from "./paths.js";

const ENV_FILE =
  /\/(\.env(rc|[._-][^/]*)?|[^/]*\.env|\.dev\.vars[^/]*|\.(npmrc|yarnrc(\.yml)?|netrc|pgpass|htpasswd|sentryclirc|git-credentials))$/i;
const PRIVATE_KEY = /PRIVATE KEY( BLOCK)?-----(\s|\\[rn])+[\w+/:-]{8}/;

// Packages have harmless files that look like the following, such as descriptions of APIs.
const CREDENTIAL_FILE =
  /\/\.(git|ssh|aws|kube|docker|gnupg)\/|\/\.?(secrets?|credentials?)(\/[^/.]*|(\/[^/]*)?\.(json|ya?ml|toml|ini|txt))?$|\.(key|p8|p12|pfx|ppk|jks|keystore|tfstate|tfvars)$|service[-_]?account([-_]?key)?\.json$/i;
/** Translations are named after the pages of the app. */
const TRANSLATION_FILE =
  /\/(locales?|i18n|lang|messages|translations)\/[a-z]{2}([-_]\w+)?\/[^/]*\.(json|ya?ml)$/;
const CREDENTIAL_TEXTS: readonly RegExp[] = [
  /"type"\s*:\s*"(service_account|authorized_user)"/,
  // A private JSON Web Key.
  /^(?=.*"kty"\s*:).*"[dk]"\s*:\s*"/s,
  /\b(postgres(ql)?|mysql|rediss?|amqps?|smtps?|mongodb(\+srv)?):\/\/[^\s:/@]*:(?!pass(word)?@)[^\s/@$<{]+@/,
  /\bgit\+https?:\/\/(?!git@)[^\s/@$<{"]+@/,
  // Connection settings, however weak the password. A translation has no real host or port.
  /^(?=.*("port"\s*:\s*\d|"host"\s*:\s*"(?![^"]*example)[\w-]+\.[\w-]+\.\w)).*"pass(word)?"\s*:\s*"[^\s"$<{][^\s"]*"/s,
  // The same in YAML, TOML and INI files.
  /^(?=.*\bport ?[:=] ?\d).*\bpass(word)? ?[:=] ?["']?[\w!+/.-]+["']?\r?(\n|$)/s,
  // A short password, unless it is a single word, as a translation is.
  /\bpassword["']? ?[:=] ?["']?(?=[\w!+/.-]{0,40}\d)[a-z][\w!+/.-]{5,40}(["']|$)/im,
  /^(export )?[A-Z\d_]*(SECRET|TOKEN|PASSWORD|KEY)=["']?[\w+/-]{8}/m,
  // The digit tells a credential from a translation of the word "password". A decimal number,
  // such as a price per token, is not one either.
  /(secret|token|password|(api|access|private|secret)[-_]?key)["']?\s*[:=]\s*["']?(?!-?\d+\.\d+(e[-+]?\d+)?(?![\w+/.-]))(?=[\w+/.-]*\d)[\w+/.-]{12}/i,
];
const MAX_SEARCHED_BYTES = 20_000_000;

export type SecretTest = (path: string) => boolean;

/** @param variables A data file that holds the value of a secret one is a secret too. */
export function createSecretTest(variables: readonly Variable[]): SecretTest {
  const values = variables
    .filter(({ name }) => /(SECRET|TOKEN|PASS(WORD)?|KEY)$/.test(name) && !name.includes("PUBLIC"))
    .map(({ value }) => value)
    // A placeholder such as "development" occurs in harmless files.
    .filter((value) => value.length >= 12 && /\d/.test(value));
  return (path) => {
    const name = `/${relative(".", path).replaceAll(sep, "/")}`;
    // TypeScript can run only as part of the bundle.
    if (ENV_FILE.test(name)) return !/\.[cm]?ts$/.test(name);
    if (isCode(path)) return false;
    const stats = statSync(path);
    const text =
      stats.isFile() && stats.size <= MAX_SEARCHED_BYTES ? readFileSync(path, "latin1") : "";
    // A native library may hold a key for its self-test.
    if (isInstalled(path)) return !text.includes("\0") && PRIVATE_KEY.test(text);
    return (
      (CREDENTIAL_FILE.test(name) && !TRANSLATION_FILE.test(name)) ||
      [PRIVATE_KEY, ...CREDENTIAL_TEXTS].some((pattern) => pattern.test(text)) ||
      values.some((value) => text.includes(value))
    );
  };
}
