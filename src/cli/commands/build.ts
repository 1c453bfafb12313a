/** The `build` command, whose folder runs the worker without the app's sources or node_modules. */
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { buildWorker } from "../build/build-worker.js";
import { readPublicVariables } from "../build/public-variables.js";
import { formatReport } from "../build/report.js";
import { createSecretTest } from "../build/secrets.js";
import { type Command, defineCommand, stringOption, UsageError } from "../command.js";
import { isFile } from "../loader/app-paths.js";
import { readEnvironment } from "../project/environment.js";
import { findWorkerModule } from "../project/settings.js";

export const build: Command = defineCommand({
  usage: "[<file>]",
  about: `Write the worker, and the installed files that it needs, to a folder. This runs none of your code,
and needs no database or secrets. Build on the platform and the Node version of your image.
Start the worker with node .worker/worker.mjs, which takes the options of the worker command.`,
  options: {
    out: stringOption("folder", "Where to write (default: .worker)"),
    include: {
      ...stringOption("name", "Also copy this file, folder or package. Can be repeated"),
      multiple: true,
    },
    import: {
      ...stringOption("file", "Load this file first, such as a tracer's setup. Can be repeated"),
      multiple: true,
    },
  },
  examples: ["build", "build --include templates --import src/instrumentation.ts"],
  async run({ args, options, target }) {
    const { out = ".worker", include: includes = [], import: preloads = [] } = options;
    const file = findWorkerModule("build", args);
    const missing = [file, ...preloads].find((each) => !isFile(each));
    if (missing !== undefined)
      throw new UsageError(`File not found: ${resolve(missing)}. Name a file of your app.`);
    const production = readEnvironment({ ...target.options, defaultMode: "production" });
    const report = await buildWorker({
      file,
      preloads,
      includes,
      out: resolve(out),
      main: fileURLToPath(new URL("../main.js", import.meta.url)),
      isSecret: createSecretTest([...target.environment.variables, ...production.variables]),
      publicVariables: readPublicVariables(production),
    });
    return { data: { out, ...report }, text: () => formatReport(out, report) };
  },
});
