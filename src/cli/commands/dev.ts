/** The `dev` command, which runs the app's worker and the studio, and reloads them on save. */
import process from "node:process";
import { type Command, defineCommand } from "../command.js";
import { superviseApp, TOKEN_VARIABLE } from "../dev/supervisor.js";
import { envFileNames } from "../project/env-files.js";
import { assertNoDatabaseFlags } from "../project/load-app.js";
import { findWorkerModule } from "../project/settings.js";
import { openBrowser, parsePort, STUDIO_OPTIONS } from "./studio-server.js";

export const dev: Command = defineCommand({
  usage: "[<file>]",
  about: `Run the worker or drain that a file exports, with its schedules, and serve the studio. The default
is the file that init wrote. NODE_ENV defaults to development.

When you save a file that it imports, or an env file, running jobs are released without using an
attempt, and start again with the new code. After an error, dev waits for the next save.`,
  options: STUDIO_OPTIONS,
  examples: ["dev", "dev src/queue/worker.ts --open", "dev --env .env --env .env.local"],
  async run(context) {
    assertNoDatabaseFlags("dev", context);
    const file = findWorkerModule("dev", context.args);
    const port = parsePort(context.options.port);
    const token = process.env[TOKEN_VARIABLE];
    if (token !== undefined) {
      const { runApp } = await import("../dev/app-process.js");
      return runApp(file, token, context);
    }
    // Each child reads the env files again. Loading them here rejects files that disagree.
    const shell = { ...process.env };
    const { target } = context;
    target.exportVariables();
    const { files, mode } = target.environment;
    const envFiles = target.options.env ?? [...files, ...envFileNames(mode)];
    const url = await superviseApp(file, { envFiles, port, shell });
    if (context.options.open === true) openBrowser(url);
    return {
      data: { url },
      text: () => `Studio: ${url}\nPress Ctrl-C to stop.`,
      keepsRunning: true,
    };
  },
});
