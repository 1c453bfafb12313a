/**
 * Preloaded to resolve "postgres" to this folder's version 3.4 instead of the project's version 4.
 * It covers the whole process, because drizzle-queue imports the driver for its own connections.
 */
import { registerHooks } from "node:module";

const url = import.meta.resolve("postgres");

registerHooks({
  resolve: (specifier, context, next) => next(specifier === "postgres" ? url : specifier, context),
});
