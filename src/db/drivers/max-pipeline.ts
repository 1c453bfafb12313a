/**
 * Warns of a postgres.js 3.4 setting that loses writes.
 *
 * If BEGIN is the statement that fills a connection's pipeline, 3.4 sends it without reserving the
 * connection (porsager/postgres#1189). Later statements of the pool then succeed inside a
 * transaction that nobody commits. A worker's own connections never call `sql.begin`.
 */
export const DEFAULT_MAX_PIPELINE = 100;

/** The driver does not expose its version, but 4.0 added the option `queue_timeout`. */
export const isPostgresJs3 = (options: object): boolean => !("queue_timeout" in options);

let hasWarned = false;

/** Takes a client of any driver. That of a transaction has no options, so it cannot be checked. */
export function warnOfLowMaxPipeline(client: unknown): void {
  const options = (client as { options?: { max_pipeline: number } } | undefined)?.options;
  if (
    !hasWarned &&
    options &&
    options.max_pipeline < DEFAULT_MAX_PIPELINE &&
    isPostgresJs3(options)
  ) {
    hasWarned = true;
    // oxlint-disable-next-line no-console -- An app that only enqueues often has no listener.
    console.warn(
      "drizzle-queue: postgres.js 3.4 can lose writes with a low max_pipeline. Remove that option, or use postgres.js 4.",
    );
  }
}
