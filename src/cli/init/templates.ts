/** The code that `init` writes. */
import { existsSync } from "node:fs";
import { posix } from "node:path";
import { contains } from "../build/paths.js";
import { UsageError } from "../command.js";
import type { FileChange } from "./app-files.js";
import { type CodeStyle, hasOnlyReferences } from "./code-style.js";
import type { DbModule } from "./db-module.js";
import { isSchemaFile, type KitConfig } from "./kit-config.js";
import { type ResolvedTableOptions, TABLES, withoutDefaults } from "./table-options.js";

/**
 * Returns `queue` beside the db module or schema file `model`, or beside its folder if that has a
 * name such as `db`. drizzle-kit must not take the new files for a part of the schema.
 *
 * @param home The model's package. The result is in it, or else at the workspace's root.
 */
export function chooseQueueFolder(model: string, home: string, config: KitConfig): string {
  let parent = model.startsWith("../") ? "." : posix.dirname(model);
  // A referenced project may not import from a new top-level folder, which it does not list.
  const dbFolder = new RegExp(
    `${hasOnlyReferences() ? "/" : "(^|/)"}(db|database|drizzle|schemas?|models)$`,
  );
  const isSchema = (folder: string, name: string): boolean =>
    isSchemaFile(config, posix.join(folder, name + posix.extname(model)));
  const isUnsuitable = (folder: string): boolean =>
    !contains(home, folder) ||
    isSchema(folder, "queue/worker") ||
    (folder !== home && (dbFolder.test(folder) || isSchema(folder, "queue")));
  while (parent !== "." && isUnsuitable(parent)) parent = posix.dirname(parent);
  return posix.join(parent, "queue");
}

function formatOptions(tableOptions: ResolvedTableOptions): string | undefined {
  const options = Object.entries(withoutDefaults(tableOptions)).map(
    ([key, value]) => `${key}: "${String(value).replaceAll("'", "\\'")}"`,
  );
  return options.length === 0 ? undefined : `{ ${options.join(", ")} }`;
}

/** The names under which `createQueueTables` returns the tables. */
export const TABLE_EXPORTS: readonly string[] = TABLES.map((table) =>
  `queue_${table}`.replaceAll(/_(\w)/g, (_, letter: string) => letter.toUpperCase()),
);

export interface TablesCode {
  readonly imports: string;
  readonly exports: string;
}

export function formatTables(
  tableOptions: ResolvedTableOptions,
  appDefinesSchema: boolean,
): TablesCode {
  const options = formatOptions(tableOptions);
  if (options === undefined)
    return { imports: "", exports: 'export * from "drizzle-queue/schema";\n' };
  const needsSchema = tableOptions.schema !== "public" && !appDefinesSchema;
  const names = [...(needsSchema ? ["queueSchema"] : []), ...TABLE_EXPORTS];
  return {
    imports: 'import { createQueueTables } from "drizzle-queue/schema";\n',
    exports: `export const {\n  ${names.join(",\n  ")},\n} = createQueueTables(${options});\n`,
  };
}

/** @throws {UsageError} If a file would be overwritten or shadowed. */
export function planQueueFiles(
  folder: string,
  db: DbModule & { readonly code?: string },
  style: CodeStyle,
  tableOptions: ResolvedTableOptions,
): FileChange[] {
  const file = (name: string): string => posix.join(folder, name + style.extension);
  const options = formatOptions(tableOptions);
  const importDb = `import ${db.importClause} from "${style.specifier(folder, db.path)}";`;
  const importQueue = `import { queue } from "${style.specifier(folder, file("index"))}";`;
  const files = {
    ...(db.code !== undefined && { db: db.code }),
    index: `import { createQueue, defineJob } from "drizzle-queue";
import { z } from "zod";

const jobs = {
  greet: defineJob({
    payload: z.object({ name: z.string().min(1) }),
    // To enqueue a job only once, add an idempotencyKey that names the work, such as an order id.
  }),
};

// To enqueue: await queue.enqueue(tx, "greet", { name: "Ada" })
export const queue = createQueue({ jobs${options ? `, tables: ${options}` : ""} });
`,
    handlers: `import { sql } from "drizzle-orm";
import { defineHandlers } from "drizzle-queue/worker";
${importDb}
${importQueue}

export const handlers = defineHandlers(queue, db, {
  greet: async ({ payload, log, commit }) => {
    log.info(\`Hello, \${payload.name}!\`);
    // Writes in commit are saved together with the completion of the job, exactly once.
    await commit(async (tx) => {
      await tx.execute(sql\`select 1\`); // Replace this with your own writes.
    });
  },
});
`,
    worker: `import { createWorker } from "drizzle-queue/worker";
${importDb}
import { handlers } from "${style.specifier(folder, file("handlers"))}";
${importQueue}

// Started by \`drizzle-queue dev\`, and in production by \`drizzle-queue worker\`.
export const worker = createWorker({ queue, db, handlers });
`,
  };
  const taken = [...Object.keys(files).map(file), folder + style.extension].filter(existsSync);
  if (taken.length > 0)
    throw new UsageError(
      `Found ${taken.join(", ")}, and init overwrites nothing. Choose another folder with --dir <folder>. If you already have a worker of drizzle-queue, name its file in package.json: "drizzle-queue": { "worker": "${file("worker")}" }`,
    );
  return Object.entries(files).map(([name, code]) => ({
    path: file(name),
    text: style.restyle(code),
    action: "create",
  }));
}
