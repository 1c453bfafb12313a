/** When the `db` that `init` writes throws, until the user has copied TLS settings or relations. */
import { cpSync, existsSync, mkdirSync, symlinkSync } from "node:fs";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { describe, expect, test } from "vitest";
import { config, enterApp, type Files, init, installed, read, SCHEMA } from "./init-app.js";

const DB = "src/db/index.ts";
const CONFIG = "drizzle.config.ts";
const ENV = { ".env": "DATABASE_URL=postgres://ada@127.0.0.1:1/app?sslmode=verify-full" };
const oneLine = (text: string): string => text.replaceAll(/\s+/g, " ");

interface Steps {
  readonly tls?: string | undefined;
  readonly relations?: string | undefined;
}

/** Returns the files that the throw names, after checking that init prints the same message. */
async function readSteps(...args: string[]): Promise<Steps> {
  const { code, errors, output } = await init("--dir", "queue", ...args);
  expect({ code, errors }).toEqual({ code: 0, errors: "" });
  const text = read("queue/db.ts");
  const message = /^throw new Error\(`([^]*)`\);?\n$/m.exec(text)?.[1];
  const printed = /The worker cannot start.*just delete the throw\./.exec(oneLine(output))?.[0];
  expect(printed).toBe(message && oneLine(message));
  expect(text + output).not.toContain("hunter2");
  const steps = {
    tls: /TLS settings in (.*?) to /.exec(text)?.[1],
    relations: /(?:relations in|Copy it from) (.*?)(?: to |, with )/.exec(text)?.[1],
  };
  expect(message !== undefined).toBe((steps.tls ?? steps.relations) !== undefined);
  return steps;
}

function stepsOf(files: Files): Promise<Steps> {
  enterApp({ ...ENV, ...files });
  return readSteps();
}

const DRIVERS = [
  {
    adapter: "node-postgres",
    imports: 'import { Pool } from "pg";',
    client: (url: string, options: string) => `new Pool({ connectionString: ${url}, ${options} })`,
  },
  {
    adapter: "postgres-js",
    imports: 'import postgres from "postgres";',
    client: (url: string, options: string) => `postgres(${url}, { ${options} })`,
  },
];

const configWith = (code: string): Files =>
  config(`dbCredentials: { url: process.env.DATABASE_URL${code} }`);

describe.each(DRIVERS)("on $adapter", ({ adapter, imports, client }) => {
  /** A factory, which a worker cannot use. */
  const app = ({ before = "", url = "process.env.DATABASE_URL", pool = "", orm = "" }): Files => ({
    [DB]: `import { drizzle } from "drizzle-orm/${adapter}";\n${imports}\n${before}
export const connect = (given) => drizzle({ client: ${client(url, pool)}, ${orm} });`,
  });
  const importing = (from: string): Files =>
    app({ before: `import options from "${from}";`, pool: "...options" });
  const injected = app({ pool: "...given" });

  describe.each(["0.45.0", "1.0.0-rc.6"])("with Drizzle %s", (version) => {
    const orm = installed({ "drizzle-orm": version });

    test.each<[string, Files, string]>([
      ["a literal", app({ pool: "ssl: true" }), DB],
      ["a secret", app({ pool: 'ssl: { key: "hunter2" }' }), DB],
      ["a quoted key", app({ pool: "'ssl' : true" }), DB],
      ["a shorthand", app({ before: "const { ssl } = settings;", pool: "ssl" }), DB],
      ["a condition", app({ pool: "ssl: isLocal ? false : { ca }" }), DB],
      ["a conditional spread", app({ pool: "...(isLive && { ssl: true })" }), DB],
      ["an assignment", app({ before: "const o = {}; o.ssl ??= true;", pool: "...o" }), DB],
      [
        "an option after a pattern that looks like a comment",
        app({
          url: String.raw`process.env.DATABASE_URL.replace(/^x:\/\//, "")`,
          pool: "ssl: true",
        }),
        DB,
      ],
      ["a suffix of the URL", app({ url: 'process.env.DATABASE_URL + "?sslmode=require"' }), DB],
      ["a search parameter", app({ before: 'url.searchParams.set("sslmode", mode);' }), DB],
      [
        "a URL that is built from parts",
        app({ url: `\`postgres://ada@\${process.env.DB_HOST}/app?sslmode=require\`` }),
        DB,
      ],
      [
        "a variable that another module sets",
        { ...app({}), "src/main.ts": 'process.env.PGSSLMODE = "require";' },
        "src/main.ts",
      ],
      [
        "an imported module",
        { ...importing("../options"), "src/options.ts": "export default { ssl: true };" },
        "src/options.ts",
      ],
      ["imported JSON", { ...importing("../../db.json"), "db.json": '{ "ssl": true }' }, "db.json"],
      [
        "a module that also needs a framework",
        {
          ...importing("../options"),
          "src/options.ts": 'import { ca } from "#imports"; export default { ssl: { ca } };',
        },
        "src/options.ts",
      ],
      [
        "injected options",
        { ...injected, "src/app.ts": "class App { constructor(@Inject() a) { a({ ssl }); } }" },
        "src/app.ts",
      ],
      [
        "a file of settings",
        { ...injected, "config/production.yml": "db:\n  ssl: true\n" },
        "config/production.yml",
      ],
      ["the config, beside unknown options", { ...injected, ...configWith(", ssl: true") }, CONFIG],
      [
        "the app, and a weaker config",
        { ...app({ pool: "ssl: true" }), ...configWith(", ssl: { rejectUnauthorized: false }") },
        `${DB}, ${CONFIG}`,
      ],
      [
        "a URL in a file of settings",
        { ...injected, "config/db.yml": "url: postgres://db/app?sslmode=require\nmax: 5\n" },
        "config/db.yml",
      ],
    ])("throws for TLS in %s", async (_, files, named) => {
      expect(await stepsOf({ ...orm, ...files })).toEqual({ tls: named });
    });

    test.each<[string, Files, Steps]>([
      ["ssl: false", app({ pool: "ssl: false" }), { tls: DB }],
      [
        "ssl: false in a file of settings",
        { ...injected, "config/db.json": '{ "ssl": false }' },
        { tls: "config/db.json" },
      ],
      [
        "sslmode=disable",
        app({ url: 'process.env.DATABASE_URL + "?sslmode=disable"' }),
        { tls: DB },
      ],
      [
        "sslmode in a default URL",
        app({ url: 'process.env.DATABASE_URL ?? "postgres://localhost/app?sslmode=require"' }),
        { tls: DB },
      ],
      [
        "TLS that only drizzle-kit uses",
        { ...app({}), ...configWith(', ssl: "require"') },
        { tls: CONFIG },
      ],
      [
        "TLS for another service",
        { ...app({}), "src/kafka.ts": "new Kafka({ ssl: true });" },
        { tls: "src/kafka.ts" },
      ],
      [
        "the words in text and in paths",
        {
          ...injected,
          "vite.config.ts": 'import plugin from "@vitejs/plugin-basic-ssl"; use(plugin);',
          "src/page.tsx": 'export default <a href="/ssl">Free ssl for investor relations</a>;',
        },
        { tls: "src/page.tsx, vite.config.ts", relations: "src/page.tsx" },
      ],
      [
        "columns with those names",
        {
          ...app({ before: 'import * as schema from "./schema"; use(schema);' }),
          "src/db/schema.ts": SCHEMA.replace("id:", "ssl: boolean(), relations: jsonb(), id:"),
        },
        {
          tls: "src/db/schema.ts",
          relations: version === "0.45.0" ? undefined : "src/db/schema.ts",
        },
      ],
    ])("also throws for a mere mention, as in %s", async (_, files, steps) => {
      expect(await stepsOf({ ...orm, ...files })).toEqual(steps);
    });

    test.each<[string, Files]>([
      ["sslmode in its variable", app({})],
      ["injected options without TLS", injected],
      ["comments", app({ before: "/* relations, ssl: true */", pool: "\n// ssl: true,\nmax: 5" })],
      [
        "parts of other words",
        app({ before: "use(classList, losslessly, relationship, correlations);" }),
      ],
      ["tls without Bun's driver", { ...app({}), "src/redis.ts": "new Redis({ tls: {} });" }],
    ])("does not throw for %s", async (_, files) => {
      expect(await stepsOf({ ...orm, ...files })).toEqual({});
    });
  });

  test("throws for TLS in another package of the workspace", async () => {
    enterApp({
      ...importing("@acme/options"),
      "packages/options/package.json": '{ "exports": "./index.js" }',
      "packages/options/index.js": "export default { ssl: true };",
    });
    mkdirSync("node_modules/@acme");
    symlinkSync(resolve("packages/options"), "node_modules/@acme/options", "junction");
    expect(await readSteps()).toEqual({ tls: "packages/options/index.js" });
  });

  describe("with Drizzle 1.0", () => {
    const PARTS = {
      ...installed({ "drizzle-orm": "1.0.0-rc.6" }),
      "src/db/a.ts": "export const a = defineRelations({});",
      "src/db/b.ts": "export const b = defineRelationsPart({});",
    };
    const before = 'import { a } from "./a"; import { b } from "./b";';
    const DEFINED = "src/db/a.ts, src/db/b.ts";
    const MERGED = `${before} export default { relations: { ...a, ...b } };`;

    test.each<[string, Files, string]>([
      [
        "imported",
        app({ before: 'import { a as relations } from "./a";', orm: "relations" }),
        `${DB}, ${DEFINED}`,
      ],
      ["defined in place", app({ orm: "relations: defineRelations(schema)" }), `${DB}, ${DEFINED}`],
      ["merged in place", app({ before, orm: "relations: { ...a, ...b }" }), `${DB}, ${DEFINED}`],
      [
        "merged by a call",
        app({ before, orm: "relations: Object.assign({}, a, b)" }),
        `${DB}, ${DEFINED}`,
      ],
      [
        "merged in a constant",
        app({ before: `${before} const relations = { ...a, ...b };`, orm: "relations" }),
        `${DB}, ${DEFINED}`,
      ],
      [
        "merged in shared options",
        app({ before: `${before} const o = { relations: { ...a, ...b } };`, orm: "...o" }),
        `${DB}, ${DEFINED}`,
      ],
      ["a parameter", app({ orm: "relations: given" }), `${DB}, ${DEFINED}`],
      [
        "merged in imported options",
        { ...app({ before: 'import o from "./o";', orm: "...o" }), "src/db/o.ts": MERGED },
        `${DEFINED}, src/db/o.ts`,
      ],
      [
        "merged in injected options",
        { ...app({ orm: "...given" }), "src/db/o.ts": MERGED },
        `${DEFINED}, src/db/o.ts`,
      ],
      [
        "merged for a framework that connects",
        { "src/db/o.ts": MERGED },
        `${DEFINED}, src/db/o.ts`,
      ],
      ["passed under another name", app({ orm: "[key]: 1, ...given" }), DEFINED],
      ["not used by the app", app({}), DEFINED],
    ])("throws for relations that are %s", async (_, files, named) => {
      expect(await stepsOf({ ...PARTS, ...files })).toEqual({ relations: named });
    });

    test("names both steps in one throw", async () => {
      const files = app({ before, pool: "ssl: true", orm: "relations: a" });
      expect(await stepsOf({ ...PARTS, ...files })).toEqual({
        tls: DB,
        relations: `${DB}, ${DEFINED}`,
      });
    });

    test("uses the app's own db, whatever its options", async () => {
      const code = app({ before, pool: "ssl: true", orm: "relations: a" })[DB] ?? "";
      enterApp({ ...PARTS, [DB]: code.replace("connect = (given) =>", "db =") });
      expect((await init()).output).not.toContain("throw");
      expect(existsSync("src/queue/db.ts")).toBe(false);
    });
  });

  describe("with Drizzle 0.x", () => {
    const RELATIONS = `import { relations } from "drizzle-orm";
export const postsRelations = relations(posts, () => ({}));`;
    const LOADABLE_ORM = {
      "node_modules/drizzle-orm/index.js": "//",
      "node_modules/drizzle-orm/pg-core.js": "//",
    };
    const FILE = "src/db/relations.ts";
    const before = 'import * as schema from "./schema";';
    const plain = app({ before, orm: "schema" });
    const merging = app({
      before: `${before} import * as relations from "./relations";`,
      orm: "schema: { ...schema, ...relations }",
    });

    test.each<[string, Files, string?]>([
      ["in the schema file", { ...plain, "src/db/schema.ts": SCHEMA + RELATIONS }],
      [
        "re-exported by the schema file",
        {
          ...plain,
          ...LOADABLE_ORM,
          [FILE]: RELATIONS,
          "src/db/schema.ts": `${SCHEMA}export * from "./relations";`,
        },
        FILE,
      ],
      [
        "in another file of the config's schema",
        { ...plain, [FILE]: RELATIONS, ...config('schema: ["src/db/schema.ts", "src/db/r*.ts"]') },
      ],
      [
        "in the config's schema, and also merged by name",
        {
          ...merging,
          [FILE]: RELATIONS,
          ...config('schema: ["src/db/schema.ts", "src/db/r*.ts"]'),
        },
        DB,
      ],
      [
        "in the schema file, but exported only inside an object",
        {
          ...plain,
          "src/db/schema.ts": `${SCHEMA}${RELATIONS.replace("export ", "")} export const all = { postsRelations };`,
        },
        "src/db/schema.ts",
      ],
      [
        "left unused by drizzle-kit pull",
        { ...plain, "drizzle/relations.ts": RELATIONS },
        "drizzle/relations.ts",
      ],
      [
        "merged from outside the config's schema",
        { ...merging, [FILE]: RELATIONS },
        `${DB}, ${FILE}`,
      ],
      [
        "defined through an alias",
        {
          ...merging,
          [FILE]: RELATIONS.replace("relations }", "relations as r }").replace(
            "= relations",
            "= r",
          ),
        },
        `${DB}, ${FILE}`,
      ],
      [
        "in a file that the schema imports, but does not export",
        {
          ...merging,
          ...LOADABLE_ORM,
          [FILE]: RELATIONS,
          "src/db/schema.ts": `${SCHEMA}import "./relations";`,
        },
        `${DB}, ${FILE}`,
      ],
      ["defined beside the db", app({ before: RELATIONS, orm: "schema: { postsRelations }" }), DB],
      ["injected", { ...app({ orm: "schema: given" }), [FILE]: RELATIONS }, FILE],
    ])(
      "for relations that are %s, names any other mention than a schema file's export",
      async (_, files, named) => {
        expect(await stepsOf(files)).toEqual({ relations: named });
      },
    );
  });
});

test.each<[string, Files, string]>([
  ["the config, if no code connects", configWith(', ssl: "require"'), CONFIG],
  [
    "a framework's options, beside a module that only uses the driver",
    {
      "src/health.ts": 'import postgres from "postgres"; postgres(process.env.DATABASE_URL);',
      "src/app.ts": "DrizzleModule.register({ ssl: true });",
    },
    "src/app.ts",
  ],
  [
    "a config in JSON",
    {
      [CONFIG]: "",
      "drizzle.config.json":
        '{ "dialect": "postgresql", "schema": "src/db/schema.ts", "dbCredentials": { "ssl": true } }',
    },
    "drizzle.config.json",
  ],
  [
    "Bun's tls option",
    {
      [DB]: 'import { drizzle } from "drizzle-orm/bun-sql"; drizzle({ connection: { tls: true } });',
    },
    DB,
  ],
])("throws for TLS in %s", async (_, files, named) => {
  expect(await stepsOf(files)).toEqual({ tls: named });
});

test.each([
  ["pg", true],
  ["postgres", false],
])("on %s, the step replaces the config's mode: %s", async (driver, isReplaced) => {
  const manifest = JSON.stringify({ type: "module", dependencies: { [driver]: "*" } });
  enterApp({ ...configWith(', ssl: "require"'), "package.json": manifest });
  await init();
  expect(read("src/queue/db.ts").includes("Replace a mode")).toBe(isReplaced);
});

test("names five files, starting with the one that connects, and counts the rest", async () => {
  const others = ["a", "b", "c", "d", "e", "f"].map((name) => [`src/${name}.ts`, "use({ ssl });"]);
  const files = { ...Object.fromEntries(others), [DB]: 'import pg from "pg"; pg.Pool({ ssl });' };
  expect(await stepsOf(files)).toEqual({
    tls: `${DB}, src/a.ts, src/b.ts, src/c.ts, src/d.ts and 2 more`,
  });
});

test("keeps prepare: false from imported options", async () => {
  await stepsOf({
    [DB]: 'import postgres from "postgres"; import o from "./o"; postgres(url, o);',
    "src/db/o.ts": "export default { prepare: false };",
    "package.json": '{ "type": "module", "dependencies": { "postgres": "*" } }',
  });
  expect(read("queue/db.ts")).toContain("prepare: false");
});

test("--json and --dry-run report the steps too", async () => {
  enterApp(configWith(", ssl: true"));
  const { notes } = JSON.parse((await init("--json", "--dry-run")).output);
  expect(notes).toContainEqual(expect.stringContaining(`TLS settings in ${CONFIG}`));
});

test.each([
  ["hono", "src/schema.ts"],
  ["nextjs", "src/server/db/schema.ts"],
  ["saas", "src/**/schema.ts"],
])("a new db for the example app %s does not throw", async (name, schema) => {
  enterApp({ ...ENV, ...config(`schema: "${schema}"`), "src/db/schema.ts": "" });
  const source = new URL(`../../../examples/apps/${name}/src`, import.meta.url);
  cpSync(fileURLToPath(source), "src", { recursive: true });
  expect(await readSteps("--new-db")).toEqual({});
});
