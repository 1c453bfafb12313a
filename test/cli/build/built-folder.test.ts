/** Builds one app with the real command, and starts its folder. The app prints what it sees. */
import { execFile } from "node:child_process";
import { readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { promisify } from "node:util";
import { afterAll, beforeAll, expect, test } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../../support/app-folder.js";

const app = createAppFolder(["drizzle-orm", "zod", "croner", "esbuild", "@vercel"]);
const OUT = join(app, ".worker");
afterAll(() => rmSync(app, { recursive: true }));

const run = (args: readonly string[], env: NodeJS.ProcessEnv, cwd = app) =>
  promisify(execFile)(process.execPath, args, { cwd, env });

let report: string;
let seen: Record<string, Record<string, string>>;
let log: string;
beforeAll(async () => {
  await installOwnPackage(app);
  writeAppFiles(app, {
    "package-lock.json": "{}",
    ".env": "VITE_FILE=base\nVITE_BLANK=\nNEXT_PUBLIC_LINK=https://${HOST}/reset",
    ".env.production": `VITE_FILE=production\nVITE_SHARED=shared\nVITE_PRIVATE=$PRIVATE
      MAIL_TOKEN=production4token`,
    ".env.development": "VITE_DEBUG=development",
    ".env.local": "VITE_SHARED=laptop\nVITE_LOCAL=laptop\nHOST=laptop",
    ".env.production.local": "NEXT_PUBLIC_LOCAL=laptop",
    "host/.env": "VITE_HOST_FILE=runtime",
    "host/own": "VITE_DOTENV=runtime",
    "exports/customers.csv": "Ada",
    "templates/mail.html": "Hello",
    "templates/notes.txt": "production4token",
    "node_modules/sdk/index.js": "exports.key = process.env.NEXT_PUBLIC_KEY;",
    "worker.ts": `import { readFileSync } from "node:fs";
      import { join } from "node:path";
      import { config } from "dotenv";
      import { key } from "sdk";
      export const read = (a, b) => readFileSync(join(process.cwd(), a, b), "utf8");
      config({ path: process.env.OWN_FILE, quiet: true });
      const atLoad = { url: process.env.NEXT_PUBLIC_URL, key, mail: read("templates", "mail.html") };
      const meta = { ...import.meta.env };
      process.on("exit", () => {
        console.log(JSON.stringify({ atLoad, meta, later: process.env }));
        process.exitCode = 0;
      });`,
  });
  const overridden = ["VITE_HOST", "VITE_HOST_FILE", "VITE_DOTENV", "VITE_EMPTIED"];
  const cli = "node_modules/drizzle-queue/dist/cli/main.js";
  ({ stdout: report } = await run([cli, "build", "worker.ts", "--include", "templates"], {
    ...Object.fromEntries(overridden.map((name) => [name, "build"])),
    NEXT_PUBLIC_URL: "https://example.com",
    NEXT_PUBLIC_KEY: "key",
    PRIVATE: "expanded",
    INVITE_CODE: "private",
  }));
  const { stdout, stderr } = await run(
    [join(OUT, "worker.mjs")],
    { VITE_HOST: "runtime", VITE_EMPTIED: "", OWN_FILE: join(app, "host/own") },
    join(app, "host"),
  );
  [seen, log] = [JSON.parse(stdout), stderr];
}, 120_000);

test("the build's public variables are set while the app and its packages load, and afterwards", () => {
  expect(seen["atLoad"]).toMatchObject({ url: "https://example.com", key: "key" });
  const expected = { VITE_FILE: "production", VITE_BLANK: "", VITE_PRIVATE: "expanded" };
  expect(seen["meta"]).toMatchObject(expected);
  expect(seen["later"]).toMatchObject(expected);
});

test("a value from the worker's shell, its env file or the app's own dotenv wins, unless it is empty", () => {
  expect(seen["later"]).toMatchObject({
    VITE_HOST: "runtime",
    VITE_HOST_FILE: "runtime",
    VITE_DOTENV: "runtime",
    VITE_EMPTIED: "build",
  });
});

test("the worker logs the name of each default that it uses", () => {
  expect(/(?<=Using the build's values of ).*(?=\.)/.exec(log)?.[0].split(", ").sort()).toEqual([
    "NEXT_PUBLIC_KEY",
    "NEXT_PUBLIC_URL",
    "VITE_BLANK",
    "VITE_EMPTIED",
    "VITE_FILE",
    "VITE_PRIVATE",
    "VITE_SHARED",
  ]);
});

test("the folder has no private variable, and no value from a .local file or from development", () => {
  expect(readFileSync(join(OUT, "worker.mjs"), "utf8")).not.toMatch(
    /laptop|development|INVITE|HOST\}/,
  );
  expect(seen["later"]).toHaveProperty("VITE_SHARED", "shared");
  expect(report).toMatch(
    /\.local file.* in NEXT_PUBLIC_LINK, VITE_SHARED, VITE_LOCAL, NEXT_PUBLIC_LOCAL\./,
  );
});

const isCopied = (name: string): boolean =>
  readdirSync(OUT, { recursive: true }).some((path) => String(path).endsWith(name));

test("a path that spans the app copies nothing, and finds the files that --include names", () => {
  expect(isCopied("customers.csv")).toBe(false);
  expect(report).toMatch(/worker\.ts .*nothing was copied.*--include/);
  expect(seen["atLoad"]).toHaveProperty("mail", "Hello");
});

test("a file that holds a secret of .env.production is left out", () => {
  expect([isCopied("mail.html"), isCopied("notes.txt")]).toEqual([true, false]);
});
