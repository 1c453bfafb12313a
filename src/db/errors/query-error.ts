/** Provides `DrizzleQueryError` on every supported drizzle-orm. Version 0.43 has no such class. */
// Until 0.44.4, only this entry point exports the class.
import * as drizzleErrors from "drizzle-orm/errors";
import { isQueueError } from "../../errors.js";

type QueryErrorClass = new (query: string, params: unknown[], cause?: Error) => Error;

// Bundlers reject a property access on a namespace that lacks the export.
const installed = Reflect.get(drizzleErrors, "DrizzleQueryError") as QueryErrorClass | undefined;

/** Drizzle's class, or a substitute with the same fields. */
export const DrizzleQueryError: QueryErrorClass =
  installed ??
  class extends Error {
    constructor(query: string, params: unknown[], cause?: Error) {
      super(`Failed query: ${query}`);
      Object.assign(this, { query, params, cause });
    }
  };

/** Wraps a driver's error, unless this version of Drizzle has already done so. */
export const ensureQueryError = (error: unknown, statementName: string): unknown =>
  installed || !(error instanceof Error) || error.cause || isQueueError(error)
    ? error
    : new DrizzleQueryError(statementName, [], error);
