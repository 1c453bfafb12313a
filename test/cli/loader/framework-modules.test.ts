import { rmSync } from "node:fs";
import { join } from "node:path";
import { build } from "esbuild";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { buildOptions } from "../../../src/cli/loader/build-options.js";
import { importModule } from "../../../src/cli/loader/import-modules.js";
import { createAppFolder, writeAppFiles } from "../../support/app-folder.js";

type Files = Readonly<Record<string, string>>;

/** Writes a SvelteKit app as a production image has it: without SvelteKit and .svelte-kit. */
function writeApp(source: string, files: Files = {}): string {
  const folder = createAppFolder(["zod"]);
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }));
  writeAppFiles(folder, {
    "tsconfig.json": '{ "extends": "./.svelte-kit/tsconfig.json" }',
    "src/app.html": "",
    "src/lib/server/handlers.ts": source,
    ...files,
  });
  return join(folder, "src/lib/server/handlers.ts");
}

beforeEach(() => {
  for (const [name, value] of Object.entries({
    NODE_ENV: "production",
    APP_KEY: "s3cret",
    PUBLIC_APP: "shop",
    APP_SIZE: "7",
  }))
    vi.stubEnv(name, value);
});
afterEach(() => void vi.unstubAllEnvs());

const ALL_ENV_MODULES = `
  import * as staticPrivate from "$env/static/private";
  import * as staticPublic from "$env/static/public";
  import { env as dynamicPrivate } from "$env/dynamic/private";
  import { env as dynamicPublic } from "$env/dynamic/public";
  export default [staticPrivate, dynamicPrivate, staticPublic, dynamicPublic].map(
    ({ APP_KEY, PUBLIC_APP, APP_SIZE }) => ({ APP_KEY, PUBLIC_APP, APP_SIZE }));`;

const config = (options: string): Files => ({
  "svelte.config.js": `import "absent"; export default { kit: { ${options} } };`,
});
const declare = (variables: string): Files => ({
  "src/env.ts": `import { defineEnvVars } from "@sveltejs/kit/env"; import { z } from "zod";
    export const variables = defineEnvVars({ ${variables} });`,
});
const PRIVATE = { APP_KEY: "s3cret", APP_SIZE: "7" };
const PUBLIC = { PUBLIC_APP: "shop" };

test.each<[string, Files, object, object]>([
  ["by default", {}, PRIVATE, PUBLIC],
  ["with an unrelated src/env.ts", { "src/env.ts": "export const env = {};" }, PRIVATE, PUBLIC],
  ["with a commented option", config("// publicPrefix: 'APP_',\n"), PRIVATE, PUBLIC],
  ["with publicPrefix", config("env: { publicPrefix: 'APP_' }"), PUBLIC, PRIVATE],
  [
    "with privatePrefix in the Vite config",
    { "vite.config.ts": 'sveltekit({ env: { privatePrefix: "APP_K" } })' },
    { APP_KEY: "s3cret" },
    PUBLIC,
  ],
  [
    "as src/env.ts declares them",
    declare("APP_KEY: {}, APP_SIZE: { public: true, schema: z.coerce.number() }"),
    { APP_KEY: "s3cret" },
    { APP_SIZE: 7 },
  ],
])("separates private and public variables %s", async (_, files, hidden, shown) => {
  const loaded = await importModule(writeApp(ALL_ENV_MODULES, files));
  expect(loaded["default"]).toEqual([hidden, hidden, shown, shown]);
});

test("no value of a variable is written into the bundle", async () => {
  const { outputFiles } = await build(buildOptions([writeApp(ALL_ENV_MODULES)]));
  expect(outputFiles?.[0]?.text).not.toContain("s3cret");
});

test.each<[string, string, Files, object]>([
  [
    "the lib folder, as one module however it is named",
    `import { a } from "$lib"; import { a as b } from "$lib/index.js"; import { a as c } from "../index";
     export const count = new Set([a, b, c, (await import("$lib/index")).a]).size;`,
    { "src/lib/index.ts": "export const a = {};" },
    { count: 1 },
  ],
  [
    "the app's own aliases first",
    ["$lib", "$env/dynamic/private", "$app/server"]
      .map((name, index) => `export { own as own${index} } from "${name}";`)
      .join(""),
    {
      "tsconfig.json": '{ "compilerOptions": { "paths": { "$*": ["./own.ts"] } } }',
      "own.ts": "export const own = true;",
      "src/lib/index.ts": "export const own = false;",
    },
    { own0: true, own1: true, own2: true },
  ],
  [
    "the default of a declared variable",
    'export { APP_UNSET } from "$app/env/private";',
    declare("APP_UNSET: { schema: (value) => value ?? 3000 }"),
    { APP_UNSET: 3000 },
  ],
  [
    "the version of the build",
    'export { version } from "$app/env";',
    { "build/client/_app/version.json": '{ "version": "abc" }' },
    { version: "abc" },
  ],
])("supplies %s", async (_, source, files, expected) => {
  expect({ ...(await importModule(writeApp(source, files))) }).toEqual(expected);
});

test.each([
  ["development", true],
  ["production", false],
  ["staging", false],
])("when NODE_ENV is %s, dev is %s", async (mode, dev) => {
  vi.stubEnv("NODE_ENV", mode);
  const file = writeApp('export * from "$app/environment";', config("version: { name: '1.2' }"));
  expect({ ...(await importModule(file)) }).toEqual({
    dev,
    browser: false,
    building: false,
    version: "1.2",
  });
});

test.each<[string, Files, RegExp]>([
  ['{ APP_UNSET } from "$env/static/private"', {}, /has no APP_UNSET\. Set .*handlers\.ts:1/s],
  ['{ APP_KEY } from "$env/static/public"', {}, /has no APP_KEY/],
  ['{ env } from "$env/dynamic/public"', config("env: { publicPrefix }"), /plain string/],
  ['{ version } from "$app/environment"', config("version: { name: hash() }"), /is computed/],
  [
    '{ APP_SIZE } from "$app/env/private"',
    declare("APP_UNSET: {}, APP_KEY: { schema: z.url() }, APP_SIZE: { schema: async () => 1 }"),
    /APP_UNSET: Value is missing.*APP_KEY: Invalid.*APP_SIZE: Async/s,
  ],
])("fails at startup on %s", async (clause, files, message) => {
  const source = `import ${clause}; export default ${clause.split(" from ")[0]};`;
  await expect(importModule(writeApp(source, files))).rejects.toThrow(message);
});

test.each([
  ["$app/server", "in the payload"],
  ["$app/env/private", "no src/env.ts"],
  ["$lib/absent", "no ./src/lib/absent"],
  ["$db/schema", "svelte-kit sync"],
  ["@ui/button", "svelte-kit sync"],
  ["astro:env/server", "process.env"],
  ["astro:content", "inside Astro"],
  ["#imports", "inside your server"],
  ["hub:db", "inside your server"],
  ["virtual:icons", "inside your server"],
  ["cloudflare:workers", "run a drain"],
  ["$lib/Mail.svelte", "before you enqueue"],
  ["../Mail.vue", "before you enqueue"],
])("%s is an error with an alternative, or a warning if it is lazy", async (specifier, advice) => {
  const files = {
    ...config("alias: { $db: 'src/db', '@ui/*': 'src/ui/*' }"),
    "src/lib/Mail.svelte": "<p></p>",
    "src/lib/Mail.vue": "<template></template>",
  };
  const bundle = (source: string) => build(buildOptions([writeApp(source, files)]));
  const message = {
    text: expect.stringContaining(advice),
    location: { file: expect.stringContaining("handlers.ts") },
  };

  await expect(bundle(`import "${specifier}";`)).rejects.toMatchObject({ errors: [message] });
  const { warnings } = await bundle(`export const load = () => import("${specifier}");`);
  expect(warnings.filter(({ pluginName }) => pluginName !== "")).toMatchObject([message]);
});
