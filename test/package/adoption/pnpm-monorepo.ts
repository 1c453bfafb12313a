import type { Files } from "./terminal.js";

const DRIZZLE_ORM = "0.45.4";

const TOOLS = { "@types/node": "20.19.43", typescript: "5.9.3" };

/**
 * A workspace laid out like create-t3-turbo: the db package exports TypeScript source with emitted
 * declarations, and `.env` is at the root. The alias `~/` means another folder in each package.
 */
export const MONOREPO: Files = {
  "package.json": {
    name: "acme",
    private: true,
    scripts: { typecheck: "pnpm --recursive typecheck" },
  },
  "pnpm-workspace.yaml": `packages:
  - apps/*
  - packages/*`,
  "tooling/typescript/base.json": {
    compilerOptions: {
      target: "ES2022",
      lib: ["ES2022"],
      module: "Preserve",
      moduleResolution: "Bundler",
      moduleDetection: "force",
      isolatedModules: true,
      strict: true,
      noUncheckedIndexedAccess: true,
      skipLibCheck: true,
      noEmit: true,
    },
  },

  "packages/db/package.json": {
    name: "@acme/db",
    private: true,
    type: "module",
    exports: {
      "./client": { types: "./dist/client.d.ts", default: "./src/client.ts" },
      "./schema": { types: "./dist/schema.d.ts", default: "./src/schema.ts" },
    },
    scripts: {
      generate: "pnpm with-env drizzle-kit generate",
      migrate: "pnpm with-env drizzle-kit migrate",
      typecheck: "tsc",
      "with-env": "dotenv -e ../../.env --",
    },
    dependencies: { "drizzle-orm": DRIZZLE_ORM, pg: "8.23.1", zod: "4.7.2" },
    devDependencies: {
      ...TOOLS,
      "@types/pg": "8.23.1",
      "dotenv-cli": "11.1.0",
      "drizzle-kit": "0.31.11",
    },
  },
  "packages/db/tsconfig.json": {
    extends: "../../tooling/typescript/base.json",
    compilerOptions: {
      paths: { "~/*": ["./src/*"] },
      noEmit: false,
      declaration: true,
      emitDeclarationOnly: true,
      outDir: "dist",
    },
    include: ["src"],
  },
  "packages/db/drizzle.config.ts": `import type { Config } from "drizzle-kit";

if (!process.env.DATABASE_URL) {
  throw new Error("Missing DATABASE_URL");
}

export default {
  schema: "./src/schema.ts",
  dialect: "postgresql",
  dbCredentials: { url: process.env.DATABASE_URL },
  casing: "snake_case",
} satisfies Config;`,
  "packages/db/src/schema.ts": `import { pgTable } from "drizzle-orm/pg-core";

export const Email = pgTable("email", (t) => ({
  id: t.uuid().notNull().primaryKey().defaultRandom(),
  htmlBody: t.text().notNull(),
}));`,
  "packages/db/src/env.ts": `import { z } from "zod";

export const env = z.object({ DATABASE_URL: z.url() }).parse(process.env);`,
  "packages/db/src/client.ts": `import { drizzle } from "drizzle-orm/node-postgres";

import { env } from "~/env";
import * as schema from "./schema";

export const db = drizzle({
  connection: { connectionString: env.DATABASE_URL },
  schema,
  casing: "snake_case",
});`,

  // As in a Next.js app, there is no "type": "module", and JSX is left to the bundler.
  "apps/web/package.json": {
    name: "@acme/web",
    private: true,
    scripts: { typecheck: "tsc --noEmit" },
    dependencies: {
      "@acme/db": "workspace:*",
      "drizzle-orm": DRIZZLE_ORM,
      pg: "8.23.1",
      react: "19.3.1",
      "react-dom": "19.3.1",
      "server-only": "0.0.1",
      zod: "4.7.2",
    },
    devDependencies: {
      ...TOOLS,
      "@types/pg": "8.23.1",
      "@types/react": "19.3.4",
      "@types/react-dom": "19.3.0",
    },
  },
  "apps/web/tsconfig.json": {
    extends: "../../tooling/typescript/base.json",
    compilerOptions: {
      lib: ["ES2022", "dom"],
      jsx: "preserve",
      paths: { "~/*": ["./src/*"] },
    },
    include: ["src"],
  },
  "apps/web/src/emails/welcome.tsx": `export function Welcome({ name }: { name: string }) {
  return <h1>Welcome, {name}</h1>;
}`,
  "apps/web/src/emails/render.tsx": `import "server-only";
import { renderToStaticMarkup } from "react-dom/server";

import { Welcome } from "~/emails/welcome";

export const renderWelcome = (name: string) => renderToStaticMarkup(<Welcome name={name} />);`,
  "apps/web/src/emails/list.ts": `import { db } from "@acme/db/client";

export const listEmails = () => db.query.Email.findMany();`,
};

/** A worker in the app package, for the queue that `init` wrote in the db package. */
export const WEB_WORKER = `import "server-only";
import { createWorker } from "drizzle-queue/worker";

import { db } from "@acme/db/client";
import { queue } from "@acme/db/queue";
import { Email } from "@acme/db/schema";

import { renderWelcome } from "~/emails/render";

export const worker = createWorker({
  queue,
  db,
  handlers: {
    greet: ({ payload, commit }) =>
      commit(async (tx) => {
        await tx.insert(Email).values({ htmlBody: renderWelcome(payload.name) });
      }),
  },
});`;

/** The entry in the db package's `exports` that lets the app import the queue. */
export const QUEUE_EXPORT = `"./queue": { "types": "./dist/queue/index.d.ts", "default": "./src/queue/index.ts" }`;
