/**
 * Chooses the command that creates the queue's tables. After a push, the migration that creates
 * them again would fail, so push is only for apps that do not migrate.
 */
import { existsSync } from "node:fs";
import type { Sources } from "./app-files.js";
import type { AppPackage } from "./app-package.js";
import type { History } from "./history.js";
import { configOfScript, DEFAULT_CONFIGS, type KitConfig } from "./kit-config.js";

export interface Project {
  readonly app: AppPackage;
  readonly configFile: string;
  readonly config: KitConfig;
  readonly sources: Sources;
}

export interface NextStep {
  readonly command: string;
  readonly notes: readonly string[];
}

/** Other words in a script's name, such as `prod` or `reset`, mean another database or purpose. */
const PLAIN_WORDS =
  /db|database|drizzle|kit|orm|pg|postgres|migrat(e|ions?)|push|generate|run|apply|up|dev|local|[\W_]/g;

/** The scripts that do one thing, shortest name first. */
const plainScripts = ({ scripts }: AppPackage): [string, string][] =>
  Object.entries(scripts)
    .filter(
      ([name, text]) =>
        name.replaceAll(PLAIN_WORDS, "") === "" && !/[&;|]|--force|\bprod/.test(text),
    )
    .sort(([a], [b]) => a.length - b.length);

const runsKit = (text: string, command: string): boolean =>
  new RegExp(String.raw`drizzle-kit\S* (--config[= ]\S+ )?${command}(\s|$)`).test(text);

export const quotePath = (path: string): string => (path.includes(" ") ? `"${path}"` : path);

const defaultConfig = (): string | undefined => DEFAULT_CONFIGS.find((name) => existsSync(name));

function findKitScript({ app, configFile }: Project, command: string): string | undefined {
  return plainScripts(app).find(
    ([, text]) =>
      runsKit(text, command) && (configOfScript(text) ?? defaultConfig()) === configFile,
  )?.[0];
}

/** Prefers the app's own script, which may load its environment. */
export function formatKitCommand(project: Project, command: string): string {
  const { app, configFile } = project;
  const script = findKitScript(project, command);
  if (script !== undefined) return `${app.manager} run ${script}`;
  const path = quotePath(configFile);
  return `${app.exec} drizzle-kit ${command}${configFile === defaultConfig() ? "" : ` --config ${path}`}`;
}

/** Finds a script such as `tsx migrate.ts`. It is assumed to belong to the main config. */
function findCustomScript({ app, configFile }: Project): string | undefined {
  if ((defaultConfig() ?? configFile) !== configFile) return undefined;
  return plainScripts(app).find(
    ([name, text]) =>
      name.includes("migrat") && !/drizzle-kit|prisma|generate|push/.test(name + text),
  )?.[0];
}

const findMigrator = ({ sources }: Project): [string, string] | undefined =>
  [...sources].find(([, code]) => /["']drizzle-orm\/(?!pglite)[^"']*migrator["']/.test(code));

function formatMigrate(project: Project): string {
  const { app, config } = project;
  const custom = findCustomScript(project);
  const [file, code = ""] = findMigrator(project) ?? [];
  // drizzle-kit would not find the record of applied migrations, and run them all again.
  const hasOwnRecord = (["Table", "Schema"] as const).some((key) => {
    const value = key === "Table" ? config.migrations?.table : config.migrations?.schema;
    return code.includes(`migrations${key}`) && (value === undefined || !code.includes(value));
  });
  const script = hasOwnRecord ? custom : (findKitScript(project, "migrate") ?? custom);
  if (script !== undefined) return `${app.manager} run ${script}`;
  if (!hasOwnRecord && config.dbCredentials) return formatKitCommand(project, "migrate");
  return `# Apply your migrations as usual${file ? `, with ${file}` : ""}`;
}

const FIRST_MIGRATION =
  "This app had no migrations. The new one creates only the queue's tables, and leaves yours alone.";
const NO_MIGRATE_SCRIPT =
  "No script applies migrations, so the next step is push. If you do migrate this database, do that instead: the new migration creates only the queue's tables, and would fail after a push.";
const PUSH_RISK = "Push applies your whole schema, and can drop tables and columns that it lacks.";

export function chooseNextStep(project: Project, history: History): NextStep {
  const scripts = Object.values(project.app.scripts);
  const [push, migrate] = [formatKitCommand(project, "push"), formatMigrate(project)];
  const pushes = scripts.some((text) => runsKit(text, "push"));
  const migrates =
    scripts.some((text) => text.includes("migrat")) ||
    (findMigrator(project) ?? findCustomScript(project)) !== undefined;
  if (history !== "none") {
    const note = `If you created your database with push and never migrate it, run \`${push}\` instead.`;
    return { command: migrate, notes: pushes || !migrates ? [note, PUSH_RISK] : [] };
  }
  if (migrates) return { command: migrate, notes: [FIRST_MIGRATION] };
  return { command: push, notes: [NO_MIGRATE_SCRIPT, PUSH_RISK] };
}
