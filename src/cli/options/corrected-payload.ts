/** The `--payload` option of `requeue` and `update`, which needs the app's job definitions. */

import type { CheckJobsOptions } from "../../admin/index.js";
import { parseTypedJson } from "../../admin-shared/json-text.js";
import { isQueueError } from "../../errors.js";
import { type CommandContext, UsageError } from "../command.js";
import { loadApp } from "../project/load-app.js";
import { readSettings } from "../project/settings.js";
import { readExactText } from "../project/text-files.js";

export interface CorrectedPayload {
  readonly queue: CheckJobsOptions["queue"];
  readonly payload: unknown;
}

/** Reads `--payload` and imports the app. Returns undefined without that option. */
export async function loadCorrectedPayload(
  context: CommandContext,
): Promise<CorrectedPayload | undefined> {
  const { payload: argument, app } = context.options;
  if (typeof argument !== "string") return undefined;
  if (context.args.length > 1) throw new UsageError("--payload takes a single job.");
  const payload = parsePayloadArgument(argument);
  const file = typeof app === "string" ? app : readSettings().worker;
  if (file === undefined)
    throw new UsageError(
      "--payload needs the job's schema. Name the file that exports your queue or worker: --app src/queue.ts",
    );
  const { queue } = await loadApp([file], context);
  return { queue, payload };
}

function parsePayloadArgument(argument: string): unknown {
  try {
    const text = argument.startsWith("@") ? readExactText(argument.slice(1)) : argument;
    return parseTypedJson("--payload", text.replace(/^\uFEFF/, ""));
  } catch (error) {
    if (isQueueError(error)) throw new UsageError(error.message);
    throw new UsageError(
      `--payload must be JSON, or @ and the name of a JSON file: ${(error as Error).message}`,
    );
  }
}
