/**
 * Adds the app's line to the stack of a SQL error in a commit.
 *
 * A query that a callback returns runs only after the callback has returned, and a deferred
 * constraint fails later still. So the driver's stack has no frame of the app, and an error tracker
 * would group the errors of all jobs together.
 */
import { tryOrUndefined } from "../../base/safe-read.js";
import { splitStack, unwrapDriverError } from "../../base/sanitize-error.js";
import { isServerError } from "../../db/errors/sql-errors.js";

/** More than one, because the app may call `commit` through a helper. */
const MAX_FRAMES_ADDED = 3;

/** Adds a recorded call to the stack of a SQL error, and ignores other errors. Never throws. */
export type AddCallSite = (error: unknown) => void;

/** Records who called `callee`. V8 formats the stack only when it is read. */
export function captureCallSite(callee: (...args: never[]) => unknown): AddCallSite {
  const site: { readonly stack?: string } = {};
  const { stackTraceLimit } = Error;
  // Each frame is costly. Unlike an assignment, this does not throw if `Error` is frozen.
  Reflect.set(Error, "stackTraceLimit", MAX_FRAMES_ADDED);
  Error.captureStackTrace(site, callee);
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  return (error) => tryOrUndefined(() => addFrames(error, listFrames(site.stack)));
}

function addFrames(thrown: unknown, frames: readonly string[]): void {
  // Only the driver's error is stored, since Drizzle's contains the query's parameters.
  const error = unwrapDriverError(thrown);
  const parts = isServerError(error) ? splitStack(error) : undefined;
  if (parts === undefined) return;
  // An awaited query has its own, more exact line. In a bundle, the file name does not show this.
  const file = fileOf(frames[0]);
  const isBundled = file === fileOf(listFrames(new Error().stack)[0]);
  if (!isBundled && listFrames(parts.frames).some((frame) => fileOf(frame) === file)) return;
  // The frames go first, because long stacks are truncated.
  const value = parts.header + frames.slice(0, MAX_FRAMES_ADDED).join("") + parts.frames;
  Object.defineProperty(error, "stack", { value, writable: true, configurable: true });
}

const listFrames = (stack: string | undefined): readonly string[] =>
  stack?.match(/\n[ \t]+at .*/g) ?? [];

const fileOf = (frame: string | undefined): string | undefined =>
  frame?.replace(/^\s+at (?:async )?(?:.*? \()?|:\d+:\d+\)?$/g, "");
