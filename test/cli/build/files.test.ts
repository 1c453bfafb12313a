import { mkdtempSync, readdirSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { listIncluded } from "../../../src/cli/build/includes.js";
import { writeFolder } from "../../../src/cli/build/output-folder.js";
import { createSecretTest } from "../../../src/cli/build/secrets.js";
import { writeAppFiles } from "../../support/app-folder.js";

let root: string;
beforeEach(() => {
  root = mkdtempSync(join(tmpdir(), "build-"));
});
afterEach(() => rmSync(root, { recursive: true }));

const isSecret = createSecretTest([
  { name: "MAIL_TOKEN", value: "abcdef123456" },
  { name: "SMTP_PASS", value: "uvwxyz123456" },
  { name: "AUTH_SECRET", value: "administrator" },
]);

test.each([
  ...[
    ".env",
    ".env.production.local",
    ".envrc",
    "prod.env",
    ".dev.vars",
    ".npmrc",
    ".pgpass",
    "tls.key",
    "sign.p12",
    ".aws/config",
    "credentials.json",
    "secrets/db",
    "node_modules/a/.env",
  ].map((name) => [name, true, ""] as const),
  ["id_ed25519", true, "-----BEGIN OPENSSH PRIVATE KEY-----\nabcdefgh"],
  ["node_modules/a/b.json", true, String.raw`"-----BEGIN PRIVATE KEY-----\nabcdefgh"`],
  ["gcp.json", true, `{ "type": "authorized_user" }`],
  ["private-jwk.json", true, `{ "d": "a", "kty": "EC" }`],
  ["oauth.json", true, `{ "client_secret": "a1b2c3d4e5f6" }`],
  ["db.yaml", true, "url: postgres://app:hunter2@db/app"],
  ["variables", true, "API_KEY=abcdefgh"],
  ["notes.txt", true, "Use abcdef123456."],
  ["smtp.txt", true, "Use uvwxyz123456."],
  ["db.json", true, `{ "password": "hunter2", "host": "db.acme.test" }`],
  ["smtp.json", true, `{ "port": 587, "auth": { "pass": "Summer!" } }`],
  ["package.json", true, `{ "dependencies": { "a": "git+https://abc@host/a.git" } }`],
  ["db.yml", true, "port: 5432\npassword: summer\n"],
  ["db.toml", true, `password = "summer"\nport = 5432`],
  ["login.json", true, `{"password":"hunter2"}`],
  ["login.yaml", true, "password: hunter2\nuser: ann"],
  ["prices.json", false, `{ "input_cost_per_token": 0.0000000375, "token": 3.7500000001e-8 }`],
  ["quoted-prices.json", false, `{ "cost_per_token": "0.0000000375" }`],
  ["prices.yaml", false, "cost_per_token: 0.0000000375"],
  ["zoho.json", true, `{ "cost_per_token": 0.0000000375, "token": "1000.8cb99d.9b8aa" }`],
  ["digits.json", true, `{ "token": 123456789012345 }`],
  ["de.yaml", false, "port: Port\npassword: Passwort\n"],
  ["hints.json", false, `{ "password": "At least 8 characters" }`],
  ["template.yaml", false, "port: 5432\npassword: $DB_PASSWORD\n"],
  ["locales/credentials.json", true, ""],
  ["locales/en/credentials.json", false, `{ "title": "Your credentials" }`],
  ["de.json", false, `{ "host": "smtp.example.com", "port": "Port", "password": "Passwort" }`],
  ["defaults.json", false, `{ "port": 587, "password": "" }`],
  ["reset.html", false, `<a href="https://acme.test/reset?token={{token}}">`],
  ["ca.pem", false, "-----BEGIN CERTIFICATE-----\nabcdefgh"],
  ["public-jwk.json", false, `{ "x": "a", "kty": "EC" }`],
  ["en.json", false, `{ "password": "Administratorpasswort", "role": "administrator" }`],
  ["help.md", false, "postgres://user:password@host/db"],
  [".env.ts", false, ""],
  ["secrets.ts", false, ""],
  ["node_modules/a/credentials.json", false, ""],
] as const)("whether %s is a secret: %s", (name, expected, text) => {
  writeAppFiles(root, { [name]: text });
  expect(isSecret(join(root, name))).toBe(expected);
});

const write = (name: string, out = "out"): number =>
  writeFolder(join(root, out), { root, folders: [], copies: [join(root, name)], generated: [] });

test("a build replaces the last one, unless it fails", () => {
  writeAppFiles(root, { a: "", b: "" });
  write("a");
  write("b");
  expect(() => write("missing")).toThrow("ENOENT");
  expect(readdirSync(join(root, "out"))).toEqual([".drizzle-queue-build", "b"]);
  expect(readdirSync(root)).toEqual(["a", "b", "out"]);
});

test.each(["src", "src/a", "out"])("a build does not delete other files in %s", (out) => {
  writeAppFiles(root, { "src/a": "" });
  write("src/a");
  writeAppFiles(root, { "out/upload": "" });
  expect(() => write("src/a", out)).toThrow("which build did not write");
});

test("--include skips the last build and circular links, and rejects an unknown name", () => {
  writeAppFiles(root, { a: "", "out/b": "" });
  symlinkSync(root, join(root, "loop"), "junction");
  expect(listIncluded(root, join(root, "out"))).toEqual([join(root, "a")]);
  expect(() => listIncluded("templates/*", root)).toThrow("without wildcards");
});
