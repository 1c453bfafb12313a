/** Follows the steps in a `db.ts` that throws, with real packages and a server that needs TLS. */
import { spawnSync } from "node:child_process";
import { readFileSync, rmSync, symlinkSync } from "node:fs";
import { join, resolve } from "node:path";
import process from "node:process";
import ts from "typescript";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { DRIZZLE_MAJORS, type DrizzleMajor } from "../../migrations/fixture-app.js";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../../support/app-folder.js";
import { installFixture } from "../../support/matrix/install-fixture.js";
import { hasOpenSsl, startTlsServer, type TlsServer } from "../../support/tls-server.js";

const PACKAGES = ["@types", "drizzle-kit", "drizzle-orm", "pg", "postgres", "zod"];
const CLI = "../node_modules/drizzle-queue/dist/cli/main.js";
const SSL = 'ssl: { ca: readFileSync("ca.pem", "utf8") }';
const IMPORT_FS = 'import { readFileSync } from "node:fs";';

const SCHEMA = `import { integer, pgTable } from "drizzle-orm/pg-core";
export const users = pgTable("users", { id: integer().primaryKey() });
export const posts = pgTable("posts", { author: integer() });
`;

/** For each version, relations in two parts, and how the app imports and merges them. */
const RELATIONS = {
  "0.45": {
    code: `import { relations } from "drizzle-orm";
import { posts, users } from "./schema.js";
export const ofUsers = relations(users, ({ many }) => ({ posts: many(posts) }));
export const ofPosts = relations(posts, ({ one }) => ({
  user: one(users, { fields: [posts.author], references: [users.id] }),
}));`,
    imports: 'import * as relations from "../db/relations.js";',
    option: "schema: { ...schema, ...relations }",
  },
  "1.0": {
    code: `import { defineRelations, defineRelationsPart } from "drizzle-orm";
import * as schema from "./schema.js";
export const ofPosts = defineRelations(schema);
export const ofUsers = defineRelationsPart(schema, (r) => ({
  users: { posts: r.many.posts({ from: r.users.id, to: r.posts.author }) },
}));`,
    imports: 'import { ofPosts, ofUsers } from "../db/relations.js";',
    option: "relations: { ...ofPosts, ...ofUsers }",
  },
};

const QUERY = `import { db } from "./src/queue/db.js";
await db.transaction(async (tx) => {
  await tx.execute("create temp table users as select 1 as id");
  await tx.execute("create temp table posts as select 1 as author");
  console.log(JSON.stringify(await tx.query.users.findMany({ with: { posts: true } })));
});
process.exit();`;

const STRICT: ts.CompilerOptions = {
  target: ts.ScriptTarget.ES2023,
  module: ts.ModuleKind.NodeNext,
  types: ["node"],
  strict: true,
  checkJs: true,
  allowUnreachableCode: false,
  exactOptionalPropertyTypes: true,
  noPropertyAccessFromIndexSignature: true,
  noUnusedLocals: true,
  skipLibCheck: true,
  noEmit: true,
};

function expectToCompileAndLint(file: string): void {
  const program = ts.createProgram([file], STRICT);
  const source = program.getSourceFile(file);
  const errors = [
    ...program.getSyntacticDiagnostics(source),
    ...program.getSemanticDiagnostics(source),
  ];
  expect(errors.map(({ messageText }) => messageText)).toEqual([]);
  const rules = ["correctness", "suspicious", "no-unreachable"].flatMap((name) => ["-D", name]);
  const oxlint = resolve("node_modules/oxlint/bin/oxlint");
  const { status, stdout } = spawnSync(process.execPath, [oxlint, ...rules, file], {
    cwd: join(file, ".."),
    encoding: "utf8",
  });
  expect(status, stdout).toBe(0);
}

describe.skipIf(!hasOpenSsl())("an app with its own certificate and merged relations", () => {
  const roots: Record<DrizzleMajor, string> = { "0.45": "", "1.0": "" };
  let server: TlsServer;

  beforeAll(async () => {
    server = await startTlsServer();
    roots["0.45"] = createAppFolder(["croner", "esbuild", ...PACKAGES]);
    roots["1.0"] = createAppFolder(["croner", "esbuild"]);
    const v1 = join(installFixture("test/support/matrix/drizzle-v1"), "node_modules");
    for (const name of PACKAGES)
      symlinkSync(join(v1, name), join(roots["1.0"], "node_modules", name), "junction");
    for (const root of Object.values(roots)) await installOwnPackage(root);
  });

  afterAll(async () => {
    for (const root of Object.values(roots)) rmSync(root, { recursive: true, force: true });
    await server.dispose();
  });

  test.each([
    ...DRIZZLE_MAJORS.flatMap((major) => [
      [major, "node-postgres", "ts"] as const,
      [major, "postgres-js", "ts"] as const,
    ]),
    ["0.45", "node-postgres", "js"] as const,
  ])("on Drizzle %s and %s, gets a db.%s that works after its steps", (major, adapter, end) => {
    const folder = join(roots[major], `${adapter}-${end}`);
    const { code, imports, option } = RELATIONS[major];
    writeAppFiles(folder, {
      "package.json": '{ "type": "module" }',
      "ca.pem": server.certificate,
      "query.ts": QUERY,
      "drizzle.config.ts": `export default { dialect: "postgresql", schema: "src/db/schema.${end}" };`,
      [`src/db/schema.${end}`]: SCHEMA,
      [`src/db/relations.${end}`]: code,
      [`src/db/index.${end}`]: `${IMPORT_FS}\n${imports}
import { drizzle } from "drizzle-orm/${adapter}";
import * as schema from "./schema.js";
export const connect = (address) => drizzle({ connection: { ...address, ${SSL} }, ${option} });`,
    });
    const run = (...args: string[]) =>
      spawnSync(process.execPath, args, {
        cwd: folder,
        encoding: "utf8",
        env: { ...process.env, DATABASE_URL: server.url },
      });
    expect(run(CLI, "init", "--push").stdout).toContain("The worker cannot start until");
    const path = `src/queue/db.${end}`;
    expectToCompileAndLint(join(folder, path));
    const { status, stderr } = run(CLI, "worker");
    expect(stderr).toContain(`Copy the TLS settings in src/db/index.${end}`);
    expect(status).not.toBe(0);

    const finished = readFileSync(join(folder, path), "utf8")
      .replace("connection: {", `$& ${SSL},`)
      .replace(/( {2}schema,\n)?\}\);/, `${option} });`)
      .replace(/^throw [^]*/m, "");
    writeAppFiles(folder, { [path]: `${IMPORT_FS}\n${imports}\n${finished}` });
    expectToCompileAndLint(join(folder, path));
    expect(run(resolve("node_modules/tsx/dist/cli.mjs"), "query.ts")).toMatchObject({
      stdout: '[{"id":1,"posts":[{"author":1}]}]\n',
    });
    expect(server.plaintextAttempts()).toEqual([]);
  });
});
