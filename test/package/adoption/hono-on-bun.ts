import type { Files } from "./terminal.js";

/** Hono's Bun template, with Drizzle added as its "Get started" guide for PostgreSQL does. */
export const HONO_APP: Files = {
  "package.json": {
    name: "hono-app",
    scripts: { dev: "bun run --hot src/index.ts", typecheck: "tsc --noEmit" },
    dependencies: { dotenv: "17.2.3", "drizzle-orm": "0.45.4", hono: "4.13.27", pg: "8.23.1" },
    devDependencies: {
      "@types/bun": "1.4.5",
      "@types/pg": "8.23.1",
      "drizzle-kit": "0.31.11",
      typescript: "5.9.3",
    },
  },
  "tsconfig.json": {
    compilerOptions: {
      strict: true,
      jsx: "react-jsx",
      jsxImportSource: "hono/jsx",
      // The template sets no more than the above. These are from `bun init`, so that tsc can run.
      target: "ESNext",
      module: "Preserve",
      moduleResolution: "bundler",
      verbatimModuleSyntax: true,
      skipLibCheck: true,
    },
  },
  "drizzle.config.ts": `import 'dotenv/config';
import { defineConfig } from 'drizzle-kit';

export default defineConfig({
  out: './drizzle',
  schema: './src/db/schema.ts',
  dialect: 'postgresql',
  dbCredentials: {
    url: process.env.DATABASE_URL!,
  },
});`,
  "src/db/schema.ts": `import { integer, pgTable, varchar } from 'drizzle-orm/pg-core'

export const usersTable = pgTable('users', {
  id: integer().primaryKey().generatedAlwaysAsIdentity(),
  name: varchar({ length: 255 }).notNull(),
})`,
  "src/db/index.ts": `import { drizzle } from 'drizzle-orm/node-postgres'

export const db = drizzle(process.env.DATABASE_URL!)`,
  "src/index.ts": `import { Hono } from 'hono'
import { db } from './db'
import { usersTable } from './db/schema'

const app = new Hono()

app.get('/users', async (c) => c.json(await db.select().from(usersTable)))

export default app`,
};
