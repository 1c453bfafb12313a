/** The `init` command, which adds a queue to a Drizzle app without connecting to its database. */
import { existsSync } from "node:fs";
import { BUNDLE_OPTION, type CommandResult, defineCommand, stringOption } from "../command.js";
import { writeChange } from "../init/app-files.js";
import { type InitPlan, planInit } from "../init/plan.js";
import { readSettings } from "../project/settings.js";
import { joinParagraphs, wrapText } from "../terminal/output.js";

export const init = defineCommand({
  usage: "",
  about: `Add the queue's tables, an example job and a worker to a Drizzle app, and generate the migration.
The command does not connect to a database, and overwrites nothing. A second run does nothing.`,
  options: {
    "dry-run": { type: "boolean", about: "Show what would change, and change nothing" },
    config: stringOption("file", "The drizzle-kit config (default: drizzle.config.*)"),
    db: stringOption("file", "The module that exports your Drizzle database"),
    "new-db": { type: "boolean", about: "Write a db for the worker, even if the app exports one" },
    "schema-file": stringOption("file", "The schema file that gets the queue's tables"),
    dir: stringOption(
      "folder",
      "Where to write the job and the worker (default: queue, beside db)",
    ),
    push: { type: "boolean", about: "Generate no migration, because the app uses push" },
    ...BUNDLE_OPTION,
  },
  examples: ["init", "init --dry-run", "init --db src/db/client.ts --schema jobs"],
  async run(context) {
    const settings = readSettings();
    const isDryRun = context.options["dry-run"] === true;
    if (settings.worker !== undefined && existsSync(settings.worker)) {
      const notes = [`Nothing to do: package.json already names the worker ${settings.worker}.`];
      return report({ changes: [], notes, todo: [], next: [] }, isDryRun);
    }
    context.target.exportVariables();
    const flags = {
      "url-variable": settings.urlVariable,
      ...context.options,
      env: context.target.options.env,
    };
    const plan = await planInit(flags, context.target);
    for (const change of isDryRun ? [] : plan.changes) writeChange(change);
    return report(plan, isDryRun);
  },
});

function report({ changes, notes, todo, next }: InitPlan, isDryRun: boolean): CommandResult {
  const files = changes.map(({ action, path }) => ({ action, path }));
  const lines = files.map(
    ({ action, path }) => `${isDryRun ? `Would ${action}` : PAST_TENSE[action]} ${path}`,
  );
  return {
    data: { dryRun: isDryRun, files, notes: [...notes, ...todo], next },
    text: (output) =>
      joinParagraphs([
        lines.length > 0 && lines.join("\n"),
        notes.map((note) => wrapText(output, note)).join("\n"),
        todo.length > 0 && todo.map((line) => wrapText(output, line)).join("\n"),
        isDryRun ? "Nothing was changed." : next.length > 0 && `Next:\n  ${next.join("\n  ")}`,
      ]),
  };
}

const PAST_TENSE = { create: "Created", update: "Updated" } as const;
