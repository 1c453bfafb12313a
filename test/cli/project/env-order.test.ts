/** Compares what the app sees with what the loaders of Next.js and Vite give the web app. */
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { loadEnv } from "vite";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { Target, type TargetOptions } from "../../../src/cli/database/target.js";
import { writeAppFiles } from "../../support/app-folder.js";

type Files = Record<string, string>;

const require = createRequire(import.meta.url);
const NEXT_ENV = require.resolve("@next/env");

function enterApp(files: Files, mode = "development", start = "."): void {
  const folder = mkdtempSync(join(tmpdir(), "env-order-"));
  const [original, shell] = [process.cwd(), { ...process.env }];
  onTestFinished(() => {
    for (const name of Object.keys(process.env)) if (!(name in shell)) delete process.env[name];
    Object.assign(process.env, shell);
    process.chdir(original);
    rmSync(folder, { recursive: true });
  });
  writeAppFiles(folder, files);
  process.chdir(join(folder, start));
  process.env["NODE_ENV"] = mode;
}

const selectOwn = (variables: NodeJS.ProcessEnv) =>
  Object.fromEntries(Object.entries(variables).filter(([name]) => name.startsWith("SHOP_")));

function loadAsWorker(options: TargetOptions = {}) {
  new Target(options).exportVariables();
  return selectOwn(process.env);
}

const LOADERS = {
  Vite: (mode: string, folder = ".") => loadEnv(mode, folder, "SHOP_"),
  // It keeps state, and changes process.env.
  "Next.js"(mode: string, folder = ".") {
    const code = `require(${JSON.stringify(NEXT_ENV)}).loadEnvConfig("${folder}", ${mode === "development"});
      console.log(JSON.stringify(process.env))`;
    const output = execFileSync(process.execPath, ["-e", code], { env: { NODE_ENV: mode } });
    return selectOwn(JSON.parse(String(output)));
  },
};

/** Each pair of files, and each file alone, sets one variable to the file's name. */
function everyPair(mode: string, folder = "."): Files {
  const names = [".env", ".env.local", `.env.${mode}`, `.env.${mode}.local`];
  return Object.fromEntries(
    names.map((name, own) => [
      `${folder}/${name}`,
      names
        .map((_, other) => `SHOP_${Math.min(own, other)}_${Math.max(own, other)}=${name}`)
        .join("\n"),
    ]),
  );
}

const depending = (name: string): string => JSON.stringify({ devDependencies: { [name]: "*" } });
const VITE = { "vite.config.ts": "" };

describe.each(["development", "production", "test"])("in %s", (mode) => {
  test.each([
    ["Next.js", {}],
    ["Next.js", { "vitest.config.ts": "" }],
    ["Next.js", { ...VITE, "next.config.mjs": "" }],
    ["Next.js", { ...VITE, "package.json": depending("next") }],
    ["Vite", { ...VITE, "src/app.html": "" }],
    ["Vite", { "package.json": depending("@sveltejs/kit") }],
  ] as const)("the order is that of %s in an app with %j", (loader, files) => {
    enterApp({ ...files, ...everyPair(mode) }, mode);
    const expected = LOADERS[loader](mode);
    expect(expected).toHaveProperty("SHOP_1_2");
    expect(loadAsWorker()).toEqual(expected);
  });
});

test.each([
  ["Vite", "web", { "web/src/app.html": "" }],
  ["Next.js", "web", { "web/next.config.ts": "", "jobs/vite.config.ts": "" }],
  ["Vite", ".", { "jobs/src/app.html": "", "next.config.ts": "" }],
  ["Next.js", ".", { ...VITE, "jobs/next.config.ts": "" }],
] as const)("the order is that of %s for a monorepo's folder %j with %j", (loader, at, files) => {
  const settings = JSON.stringify({ "drizzle-queue": { envFolder: "../web" } });
  const workspace = { "pnpm-workspace.yaml": "", "jobs/package.json": settings };
  enterApp({ ...workspace, ...files, ...everyPair("development", at) }, "development", "jobs");
  const expected = LOADERS[loader]("development", `../${at}`);
  expect(loadAsWorker()).toEqual(expected);
});

test("in SvelteKit's tests, the database of .env.test overrides that of .env.local", () => {
  const [local, own] = ["postgres://localhost/shop", "postgres://localhost/shop_test"];
  const files = { ".env.local": `SHOP_URL=${local}`, ".env.test": `SHOP_URL=${own}` };
  enterApp({ "src/app.html": "", ...files }, "test");
  expect(loadAsWorker({ urlVariable: "SHOP_URL" })).toEqual({ SHOP_URL: own });
});

describe("a braced reference", () => {
  const enterWith = (value: string): void =>
    enterApp({ ".env": `SHOP_SET=a\nSHOP_EMPTY=\nSHOP_DSN=${value}` });

  test.each([
    "${SHOP_UNSET}",
    "https://${SHOP_UNSET}/${SHOP_SET}${SHOP_EMPTY}",
    "${SHOP_UNSET:-b} ${SHOP_EMPTY:-c}",
    "${SHOP_UNSET:-${SHOP_OTHER}}",
    "\\${SHOP_UNSET}",
  ])("expands as in Next.js and Vite: %s", (value) => {
    enterWith(value);
    const [next, vite] = [LOADERS["Next.js"]("development"), LOADERS.Vite("development")];
    const own = loadAsWorker();
    expect([own, own]).toEqual([next, vite]);
  });

  // The loader of Next.js overflows its stack on a variable that refers to itself, and has only `:-`.
  test.each([
    "${SHOP_DSN}",
    "a${SHOP_DSN}b",
    "${SHOP_DSN:-b}",
    "${SHOP_UNSET-b} ${SHOP_SET:+b${SHOP_UNSET}} ${SHOP_UNSET+c}",
    "${shop.unset} ${shop.unset:-b}",
  ])("expands as in Vite: %s", (value) => {
    enterWith(value);
    const expected = LOADERS.Vite("development");
    expect(loadAsWorker()).toEqual(expected);
  });

  test.each(["pa$sword", "pa$$word", "pa${word", "$2b$10$abc.def"])("is not in %s", (value) => {
    enterWith(value);
    expect(loadAsWorker()["SHOP_DSN"]).toBe(value);
  });
});

describe("in another app with a Vite config", () => {
  const KEYS = { ".env.development": "SHOP_KEY=sk_test", ".env.local": "SHOP_KEY=sk_live" };

  test.each(["vite.config.ts", "vite.config.cjs", "astro.config.mjs"])(
    "files that disagree are refused, and the advice gives Vite's values: %s",
    (config) => {
      enterApp({ [config]: "", ...everyPair("development") });
      const env = [".env", ".env.local", ".env.development", ".env.development.local"];
      expect(loadAsWorker).toThrow(".env.local and .env.development disagree about SHOP_1_2.");
      expect(loadAsWorker).toThrow(`--env ${env.join(" --env ")}`);
      const expected = LOADERS.Vite("development");
      expect(loadAsWorker({ env })).toEqual(expected);
    },
  );

  test("the refusal shows no value", () => {
    enterApp({ ...VITE, ...KEYS });
    expect(loadAsWorker).toThrow(/^(?![^]*sk_)/);
  });

  test.each([
    ["agree", { ".env.local": "SHOP_KEY=sk_test\nSHOP_OWN=1" }, "development"],
    ["are overridden", { ".env.development.local": "SHOP_KEY=sk_test" }, "development"],
    ["belong to tests", { ".env.test": "SHOP_KEY=sk_test" }, "test"],
  ])("files that %s are accepted", (_, files, mode) => {
    enterApp({ ...VITE, ...KEYS, ...files }, mode);
    expect(loadAsWorker()).toMatchObject({ SHOP_KEY: "sk_test" });
  });

  test("the shell settles a disagreement", () => {
    enterApp({ ...VITE, ...KEYS });
    process.env["SHOP_KEY"] = "shell";
    expect(loadAsWorker()).toEqual({ SHOP_KEY: "shell" });
  });

  test("a command that only reads warns", () => {
    enterApp({ ...VITE, ...KEYS });
    using write = vi.spyOn(process.stderr, "write").mockReturnValue(true);
    expect(loadAsWorker({ isReadOnly: true })).toEqual({ SHOP_KEY: "sk_live" });
    expect(write).toHaveBeenCalledWith(expect.stringMatching(/SHOP_KEY.*Using \.env\.local/));
  });

  test("a command that does not import the app stops only if its tables are unclear", () => {
    enterApp({ ...VITE, ...KEYS });
    expect(new Target({}).tables.schema).toBe("public");
    writeAppFiles(".", {
      ".env.local": "DRIZZLE_QUEUE_SCHEMA=a",
      ".env.development": "DRIZZLE_QUEUE_SCHEMA=b",
    });
    expect(() => new Target({})).toThrow("disagree about DRIZZLE_QUEUE_SCHEMA");
    expect(new Target({ schema: "c" }).tables.schema).toBe("c");
  });
});
