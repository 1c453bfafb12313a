/** Reports the actions of the CLI and the studio, which usually have no app to listen to them. */
import { appendFileSync } from "node:fs";
import { userInfo } from "node:os";
import process from "node:process";
import type { AdminActionEvent } from "../base/action-event.js";
import { eventError } from "../base/event-error.js";
import { createEmitter, type Instrumentation } from "../base/instrumentation.js";
import { formatEvent } from "../base/log-format.js";
import { tryOrUndefined } from "../base/safe-read.js";
import type { TableNames } from "../db/table-names.js";
import { formatList } from "../feature-admin/format.js";
import type { ActionReporter } from "../feature-admin/report-action.js";
import { UsageError } from "./command.js";
import { describeDatabase } from "./database/database-url.js";
import type { Variable } from "./project/environment.js";

/** A process runs one command, so all its actions have the same target. */
let targetFields: Readonly<Record<string, string | undefined>> = {};

export function setAuditTarget(url: string | undefined, { schema, prefix }: TableNames): void {
  targetFields = { database: url && describeDatabase(url), schema, prefix };
}

const FILE_VARIABLE = "DRIZZLE_QUEUE_AUDIT_LOG";
let configuredFile: string | undefined;

/** Most commands read env files without exporting their variables. */
export function chooseAuditFile(variables: readonly Variable[]): void {
  configuredFile = variables.find(({ name, file }) => file && name === FILE_VARIABLE)?.value;
}

/** In a container, the user may have no name. */
export const getOsUser = (): string | null =>
  process.env["SUDO_USER"] || (tryOrUndefined(() => userInfo().username) ?? null);

/**
 * Returns a listener that appends actions to the file in `DRIZZLE_QUEUE_AUDIT_LOG`, if it is set.
 *
 * @throws {UsageError} If the file cannot be written, so that no action goes unrecorded.
 */
export function openAuditLog(): readonly Instrumentation[] {
  const file = process.env[FILE_VARIABLE] ?? configuredFile;
  if (!file) return [];
  try {
    appendFileSync(file, "");
  } catch (error) {
    throw new UsageError(
      `Cannot write to ${file} (${eventError(error).code}). Correct DRIZZLE_QUEUE_AUDIT_LOG, or unset it.`,
    );
  }
  return [
    onAction((event) =>
      appendFileSync(file, `${JSON.stringify({ at: new Date(), ...targetFields, ...event })}\n`),
    ),
  ];
}

const onAction = (listen: (event: AdminActionEvent) => unknown): Instrumentation => ({
  event(event) {
    if (event.type === "admin.action") listen(event);
  },
});

/** Makes a command's actions on `queue` go to the audit log. */
export const withAuditLog = <Q extends object>(queue: Q): Q & ActionReporter => ({
  ...queue,
  emitAction: createEmitter(openAuditLog()),
  actor: getOsUser(),
});

const MAX_PRINTED_JOBS = 100;

/** Prints the studio's actions. It uses stderr, because scripts read the URL from stdout. */
export const printActions: Instrumentation = onAction((event) => {
  const { type: _, inTransaction: __, jobIds, ...fields } = event;
  const jobs =
    jobIds.length > 0 ? ` jobs: ${formatList(jobIds.map(String), MAX_PRINTED_JOBS)}` : "";
  process.stderr.write(`${new Date().toISOString()} ${formatEvent(fields)}${jobs}\n`);
});
