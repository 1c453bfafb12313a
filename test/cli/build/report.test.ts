import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import process from "node:process";
import { afterAll, beforeAll, expect, test } from "vitest";
import {
  describeUncopied,
  describeUntracedReads,
  describeWrites,
} from "../../../src/cli/build/file-warnings.js";
import { formatReport } from "../../../src/cli/build/report.js";
import { createSecretTest } from "../../../src/cli/build/secrets.js";
import { writeAppFiles } from "../../support/app-folder.js";

const UPLOADS = Array.from({ length: 30 }, (_, n) => `public/uploads/${n}/photo.png`);
const FILES = [
  ...UPLOADS,
  "fonts/a.ttf",
  "public/locales/en/mail.json",
  "public/locales/de/mail.json",
  "src/mails/welcome.hbs",
  "views/page.njk",
  "logo.png",
  "secrets/db",
  ".next/trace",
  "fonts/Büro Sans[wght].ttf",
  "package.json",
  ".env.local",
  "node_modules/a/data.json",
];
const before = process.cwd();
const project = realpathSync(mkdtempSync(join(tmpdir(), "build-")));
beforeAll(() => {
  writeAppFiles(project, Object.fromEntries(FILES.map((name) => [name, "x".repeat(1_000)])));
  mkdirSync(join(project, "empty"));
  process.chdir(project);
});
afterAll(() => {
  process.chdir(before);
  rmSync(project, { recursive: true });
});

/** `#` stands for the `$` of a placeholder. */
const source = (code: string) => ({
  path: resolve("src/mails/send.ts"),
  code: code.replaceAll("#", "$"),
  bundled: [],
});

function adviseIncludes(code: string, copied: readonly string[] = []) {
  const files = {
    project,
    out: resolve(".worker"),
    copied: new Set(copied.map((name) => resolve(name))),
    isSecret: createSecretTest([]),
  };
  return describeUncopied([source(code)], files).map((text) => text.split("--include ")[1]);
}

test.each([
  ['loadPath: "public/locales/{{lng}}/{{ns}}.json"', "public/locales"],
  ['resolve("./public/locales/{{lng}}/{{ns}}.json")', "public/locales"],
  ['join(process.cwd(), "public", "locales", "{{lng}}", "{{ns}}.json")', "public/locales"],
  ['(0, path_1.join)(__dirname, "..", "..", "public/locales/{{lng}}.json")', "public/locales"],
  ["`#{process.cwd()}/public/locales/#{lng}`", "public/locales"],
  ['["public/locales/en", "public/locales"]', "public/locales"],
  ['glob("src/mails/**/*.hbs")', "src/mails"],
  ['nunjucks.configure("views")', "views"],
  ['new Eta({ views: "views" })', "views"],
  ['const TEMPLATE_DIR = "views"', "views"],
  ['render("./views")', "views"],
  ['sharp("logo.png")', "logo.png"],
  ['font("fonts/a.ttf")', "fonts/a.ttf"],
  ['viewPath: "views"', "views"],
  ['join(dirname(fileURLToPath(import.meta.url)), "..", "..", "views", "*.njk")', "views"],
  ["`#{base}/public/locales/{{lng}}/{{ns}}.json`", "public/locales"],
  ['save("./empty/" + name)', "empty"],
])("%s warns until %s is included", (code, name) => {
  expect(adviseIncludes(code)).toEqual([name]);
  expect(adviseIncludes(code, [name, ...FILES.filter((file) => file.startsWith(name))])).toEqual(
    [],
  );
});

test("a name with spaces is quoted", () => {
  expect(adviseIncludes('"fonts/Büro Sans[wght].ttf"')).toEqual(["'fonts/Büro Sans[wght].ttf'"]);
});

test("a source that names many files gets one warning", () => {
  expect(adviseIncludes(JSON.stringify(UPLOADS))).toHaveLength(1);
});

test("megabytes of inline base64 do not fail the build", () => {
  expect(adviseIncludes(`/* — */ Promise.resolve("${"a".repeat(6e6)}")`)).toEqual([]);
});

test("a file that was copied through a link does not warn", () => {
  symlinkSync(resolve("views"), "linked", "junction");
  expect(adviseIncludes('"linked/page.njk"', ["linked", "views/page.njk"])).toEqual([]);
});

test("a folder that was copied in part warns", () => {
  expect(adviseIncludes('"public/locales/*"', ["public/locales/en/mail.json"])).toEqual([
    "public/locales",
  ]);
});

test.each([
  'pgEnum("visibility", ["public", "uploads"])',
  'integer("views")',
  'Promise.resolve("views")',
  "{ Key: `public/#{id}` }",
  '["./secrets/" + name, ".next/**"]',
  'redirect("/views")',
  "`#{origin}/public/uploads/#{id}`",
  '"https://example.com/public/locales"',
  'send("views/page.opened")',
  'import text from "./welcome.hbs"',
  "import(`../../public/locales/#{lng}/mail.json`)",
  'config({ path: ".env.local" })',
  '["package.json", "./", "../", "./node_modules", "node_modules/a/data.json"]',
])("%s does not warn of a missing folder", (code) => {
  expect(adviseIncludes(code)).toEqual([]);
});

test.each([
  ['writeFile("uploads/a", "")', 1],
  ['import { rm } from "node:fs/promises"', 1],
  ['import { stat, unlink as remove } from "fs/promises"', 1],
  ['import fs from "fs"; fs.mkdirSync(a)', 1],
  ['import fs from "fs"; promisify(fs.rename)', 1],
  ['import fs from "fs-extra"; fs.remove(a)', 1],
  ['const promises_1 = require("fs/promises"); (0, promises_1.rm)(a)', 1],
  ["(0, fs_1.createWriteStream)(a)", 1],
  ['import { readFile } from "fs"', 0],
  ['import fs from "fs"; redis.unlink(key); account.rename(name)', 0],
])("%s causes %i warnings about relative paths", (code, count) => {
  expect(describeWrites([source(code), source(code)])).toHaveLength(count);
});

test.each(["readFile(a)", "(0, fs_1.readFileSync)(a)"])("%s warns unless it was traced", (code) => {
  expect(describeUntracedReads([source(code)], [])).toHaveLength(1);
  expect(describeUntracedReads([source(code)], [source(code).path])).toEqual([]);
});

test("the report has one line for each folder, and ends with the warnings", () => {
  const copied = FILES.filter((name) => /^(public|views)/.test(name));
  const report = {
    bytes: 2e6,
    appFolder: "out",
    copied,
    inlined: [],
    withheld: [],
    warnings: ["Look."],
  };
  expect(formatReport("out", report).split("\n")).toEqual([
    "Copied from your app (--json lists every file):",
    "  public/uploads/ (30 files, 30 kB)",
    "  public/locales/ (2 files, 2 kB)",
    "  views/page.njk (1 kB)",
    "Wrote out (2.0 MB). Start it with: node out/worker.mjs",
    "Warning: Look.",
  ]);
});
